//! The tables of `ottla top`, as plain text and as lines of the screen.
//!
//! A *measurement* is a snapshot of the log sizes, end offsets and group lags of the cluster. Write
//! rates are the growth between the last two measurements. A broker or partition that is new in the
//! last one is compared with itself, so its rate is 0.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_client::{GroupState, terminal};
use ottla_client_operations::measurement::Measurement;
use ottla_client_operations::sizes::size;
use serde::Serialize;

use super::screen::fit;
use crate::output::{Table, count, or_dash};

/// Number of tables: brokers, topics and groups.
const TABLES: usize = 3;
const KEYS: &str = "left/right: sort topics   up/down: sort groups   q: quit";

/// Columns by which topics and groups are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Order {
    topics: TopicColumn,
    groups: GroupColumn,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TopicColumn {
    Name,
    Partitions,
    #[default]
    RecordRate,
    ByteRate,
    Size,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GroupColumn {
    Name,
    State,
    #[default]
    Lag,
    Trend,
}

/// The rows of the three tables.
#[derive(Default, Serialize)]
pub struct View {
    brokers: Vec<Broker>,
    topics: Vec<Topic>,
    groups: Vec<Group>,
    /// Reasons why groups may be missing.
    missing_groups: Vec<String>,
}

#[derive(Serialize)]
struct Broker {
    id: i32,
    address: String,
    leaders: usize,
    size_bytes: i64,
    written_bytes_per_second: Option<i64>,
}

#[derive(Serialize)]
struct Topic {
    topic: String,
    partitions: usize,
    /// Rates are `None` until there are two measurements.
    records_per_second: Option<i64>,
    bytes_per_second: Option<i64>,
    /// Size of the leaders' logs.
    size_bytes: i64,
}

#[derive(Serialize)]
struct Group {
    group: String,
    state: &'static str,
    lag: Option<i64>,
    lag_change_per_second: Option<i64>,
    /// As in `ottla group list`.
    status: Option<String>,
}

impl TopicColumn {
    /// The columns from left to right.
    const ALL: [Self; 5] = [
        Self::Name,
        Self::Partitions,
        Self::RecordRate,
        Self::ByteRate,
        Self::Size,
    ];

    fn heading(self) -> &'static str {
        match self {
            Self::Name => "TOPIC",
            Self::Partitions => "PARTITIONS",
            Self::RecordRate => "RECORDS/S",
            Self::ByteRate => "BYTES/S",
            Self::Size => "SIZE",
        }
    }
}

impl GroupColumn {
    /// The columns from left to right.
    const ALL: [Self; 4] = [Self::Name, Self::State, Self::Lag, Self::Trend];

    fn heading(self) -> &'static str {
        match self {
            Self::Name => "GROUP",
            Self::State => "STATE",
            Self::Lag => "LAG",
            Self::Trend => "TREND/S",
        }
    }
}

impl Order {
    pub fn move_topics(&mut self, step: isize) {
        self.topics = neighbor(&TopicColumn::ALL, self.topics, step);
    }

    pub fn move_groups(&mut self, step: isize) {
        self.groups = neighbor(&GroupColumn::ALL, self.groups, step);
    }
}

/// Returns the column that is `step` places to the right of `current`. Wraps around at both ends.
fn neighbor<C: Copy + PartialEq>(columns: &[C], current: C, step: isize) -> C {
    let index = columns
        .iter()
        .position(|column| *column == current)
        .unwrap_or(0);
    let moved = (index as isize + step).rem_euclid(columns.len() as isize);
    columns.get(moved as usize).copied().unwrap_or(current)
}

impl View {
    /// Computes the write rates since `previous`, and the trend of the lag since `first`.
    pub fn new(
        last: &Measurement,
        previous: &Measurement,
        first: &Measurement,
        order: Order,
    ) -> Self {
        let mut topics = topic_rows(last, previous);
        topics.sort_by(|a, b| a.compare(b, order.topics));

        let mut groups = group_rows(last, first);
        groups.sort_by(|a, b| a.compare(b, order.groups));

        Self {
            brokers: broker_rows(last, previous),
            topics,
            groups,
            missing_groups: last.missing_groups.clone(),
        }
    }

    /// Returns a warning if groups may be missing.
    pub fn warning(&self) -> Option<String> {
        let reasons = terminal::name(self.missing_groups.join("; "));
        (!reasons.is_empty()).then(|| format!("Groups may be missing: {reasons}"))
    }

    /// Returns the lines of each table. The first one contains the names of the columns.
    pub fn tables(&self) -> [Vec<String>; TABLES] {
        let bytes = |bytes: Option<i64>| or_dash(bytes.map(size));
        let trend = |change| {
            if change == 0 {
                "0".to_owned()
            } else {
                format!("{change:+}")
            }
        };

        let brokers = Table::new(&self.brokers)
            .column("BROKER", |broker| broker.id)
            .column("ADDRESS", |broker| &broker.address)
            .column("LEADERS", |broker| broker.leaders)
            .column("SIZE", |broker| size(broker.size_bytes))
            .column("BYTES/S", |broker| bytes(broker.written_bytes_per_second));
        let topics = Table::new(&self.topics)
            .column(TopicColumn::Name.heading(), |topic| &topic.topic)
            .column(TopicColumn::Partitions.heading(), |topic| topic.partitions)
            .column(TopicColumn::RecordRate.heading(), |topic| {
                or_dash(topic.records_per_second)
            })
            .column(TopicColumn::ByteRate.heading(), |topic| {
                bytes(topic.bytes_per_second)
            })
            .column(TopicColumn::Size.heading(), |topic| size(topic.size_bytes));
        let groups = Table::new(&self.groups)
            .column(GroupColumn::Name.heading(), |group| &group.group)
            .column(GroupColumn::State.heading(), |group| group.state)
            .column(GroupColumn::Lag.heading(), |group| or_dash(group.lag))
            .column(GroupColumn::Trend.heading(), |group| {
                or_dash(group.lag_change_per_second.map(trend))
            })
            .column("STATUS", |group| or_dash(group.status.as_ref()));

        [brokers.lines(), topics.lines(), groups.lines()]
    }

    /// Returns the lines of the screen. The names of the columns are bold, and those that the
    /// tables are sorted by are underlined.
    pub fn lines(&self, order: Order, width: usize, height: usize) -> Vec<String> {
        let counts = [
            count(self.brokers.len(), "broker"),
            count(self.topics.len(), "topic"),
            count(self.groups.len(), "group"),
        ];
        let mut lines = vec![fit(&format!("{}   {KEYS}", counts.join(", ")), width)];
        lines.extend(self.warning().map(|warning| fit(&warning, width)));

        // Reserve a blank line and a heading for each table.
        let rows = height.saturating_sub(lines.len() + 2 * TABLES);
        let needed_rows = [self.brokers.len(), self.topics.len(), self.groups.len()];
        let [shown_brokers, shown_topics, shown_groups] = share(needed_rows, rows);

        let [brokers, topics, groups] = self.tables();
        let topic_heading = Some(order.topics.heading());
        let group_heading = Some(order.groups.heading());
        lines.extend(screen_lines(&brokers, shown_brokers, None, width));
        lines.extend(screen_lines(&topics, shown_topics, topic_heading, width));
        lines.extend(screen_lines(&groups, shown_groups, group_heading, width));

        // On a very small screen, even the headings do not fit.
        lines.truncate(height);
        lines
    }
}

/// Returns a blank line, the bold heading and the first `rows` rows of a table, cut to `width`.
fn screen_lines(
    table: &[String],
    rows: usize,
    underlined: Option<&str>,
    width: usize,
) -> Vec<String> {
    let mut fitted = table.iter().map(|line| fit(line, width));
    let mut heading = fitted.next().unwrap_or_default();
    if let Some(column) = underlined {
        heading = heading.replacen(column, &format!("\x1b[4m{column}\x1b[24m"), 1);
    }

    let mut lines = vec![String::new(), format!("\x1b[1m{heading}\x1b[0m")];
    lines.extend(fitted.take(rows));
    lines
}

fn broker_rows(last: &Measurement, previous: &Measurement) -> Vec<Broker> {
    let mut rows = Vec::new();
    for (id, now) in &last.brokers {
        let before = previous.brokers.get(id).unwrap_or(now);
        // Clamp at 0, because logs shrink when segments are deleted.
        let written_bytes = (now.size - before.size).max(0);

        rows.push(Broker {
            id: *id,
            address: now.address.clone(),
            leaders: now.leaders,
            size_bytes: now.size,
            written_bytes_per_second: rate(written_bytes, previous, last),
        });
    }
    rows
}

/// Sums over the partitions of a topic.
#[derive(Default)]
struct TopicTotals {
    partitions: usize,
    size_bytes: i64,
    written_records: i64,
    written_bytes: i64,
}

fn topic_rows(last: &Measurement, previous: &Measurement) -> Vec<Topic> {
    let mut topics: BTreeMap<&str, TopicTotals> = BTreeMap::new();
    for (partition, now) in &last.partitions {
        let before = previous.partitions.get(partition).unwrap_or(now);

        let totals = topics.entry(&partition.topic).or_default();
        totals.partitions += 1;
        totals.size_bytes += now.size;
        // Clamp at 0: the size shrinks when segments are deleted, and the end offset after a
        // truncation.
        totals.written_bytes += (now.size - before.size).max(0);
        if let (Some(end), Some(previous_end)) = (now.end, before.end) {
            totals.written_records += (end - previous_end).max(0);
        }
    }

    topics
        .into_iter()
        .map(|(name, totals)| Topic {
            topic: name.to_owned(),
            partitions: totals.partitions,
            records_per_second: rate(totals.written_records, previous, last),
            bytes_per_second: rate(totals.written_bytes, previous, last),
            size_bytes: totals.size_bytes,
        })
        .collect()
}

fn group_rows(last: &Measurement, first: &Measurement) -> Vec<Group> {
    let mut rows = Vec::new();
    for (id, group) in &last.groups {
        let first_lag = first.groups.get(id).and_then(|before| before.lag);
        let lag_change_per_second = match (group.lag, first_lag) {
            (Some(lag), Some(first_lag)) => rate(lag - first_lag, first, last),
            _ => None,
        };

        rows.push(Group {
            group: id.clone(),
            state: group.state.map_or("Unknown", GroupState::name),
            lag: group.lag,
            lag_change_per_second,
            status: group.status.clone(),
        });
    }
    rows
}

/// Returns a change per second between two measurements, or `None` if no time lies between them.
fn rate(change: i64, from: &Measurement, to: &Measurement) -> Option<i64> {
    let seconds = (to.time - from.time).as_secs_f64();
    (seconds > 0.0).then(|| (change as f64 / seconds).round() as i64)
}

impl Topic {
    /// Compares by a column: names in ascending order, numbers in descending order.
    fn compare(&self, other: &Self, column: TopicColumn) -> Ordering {
        let by_column = match column {
            TopicColumn::Name => Ordering::Equal,
            TopicColumn::Partitions => other.partitions.cmp(&self.partitions),
            TopicColumn::RecordRate => other.records_per_second.cmp(&self.records_per_second),
            TopicColumn::ByteRate => other.bytes_per_second.cmp(&self.bytes_per_second),
            TopicColumn::Size => other.size_bytes.cmp(&self.size_bytes),
        };
        by_column.then_with(|| self.topic.cmp(&other.topic))
    }
}

impl Group {
    /// Compares by a column: names and states in ascending order, numbers in descending order.
    fn compare(&self, other: &Self, column: GroupColumn) -> Ordering {
        let by_column = match column {
            GroupColumn::Name => Ordering::Equal,
            GroupColumn::State => self.state.cmp(other.state),
            GroupColumn::Lag => other.lag.cmp(&self.lag),
            GroupColumn::Trend => other.lag_change_per_second.cmp(&self.lag_change_per_second),
        };
        by_column.then_with(|| self.group.cmp(&other.group))
    }
}

/// Divides the rows of the screen among the tables. A table does not get more than it needs.
fn share(needed: [usize; TABLES], rows: usize) -> [usize; TABLES] {
    let mut shown = [0; TABLES];
    for _ in 0..rows {
        // Each row goes to the shortest table that has more to show.
        let shortest = shown
            .iter_mut()
            .zip(needed)
            .filter(|(shown, needed)| **shown < *needed)
            .min_by_key(|(shown, _)| **shown);
        match shortest {
            Some((shown, _)) => *shown += 1,
            None => break,
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_groups_are_reported_below_the_title() {
        let mut view = View::default();
        assert_eq!(view.lines(Order::default(), 80, 24)[1], "");

        view.missing_groups
            .push("broker 4: no response in time".to_owned());
        assert_eq!(
            view.lines(Order::default(), 80, 24)[1].trim_end(),
            "Groups may be missing: broker 4: no response in time"
        );
    }

    #[test]
    fn small_tables_leave_rows_to_large_ones() {
        assert_eq!(share([1, 100, 100], 21), [1, 10, 10]);
        assert_eq!(share([3, 2, 1], 21), [3, 2, 1]);
        assert_eq!(share([3, 2, 1], 0), [0, 0, 0]);
    }
}
