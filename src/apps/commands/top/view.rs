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

const TOPIC_COLUMNS: &[&str] = &["TOPIC", "PARTITIONS", "RECORDS/S", "BYTES/S", "SIZE"];
const GROUP_COLUMNS: &[&str] = &["GROUP", "STATE", "LAG", "TREND/S"];
/// Number of tables: brokers, topics and groups.
const TABLES: usize = 3;
const KEYS: &str = "left/right: sort topics   up/down: sort groups   q: quit";

/// Columns by which topics and groups are sorted, as indexes into [`TOPIC_COLUMNS`] and
/// [`GROUP_COLUMNS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    topics: usize,
    groups: usize,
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
}

impl Default for Order {
    /// Sorts topics by `RECORDS/S` and groups by `LAG`.
    fn default() -> Self {
        Self {
            topics: 2,
            groups: 2,
        }
    }
}

impl Order {
    pub fn move_topics(&mut self, step: isize) {
        self.topics = moved(self.topics, step, TOPIC_COLUMNS.len());
    }

    pub fn move_groups(&mut self, step: isize) {
        self.groups = moved(self.groups, step, GROUP_COLUMNS.len());
    }
}

/// Moves the index of a column by `step`, and wraps around at both ends.
fn moved(column: usize, step: isize, columns: usize) -> usize {
    (column as isize + step).rem_euclid(columns as isize) as usize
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
        let topic_column = TOPIC_COLUMNS.get(order.topics).copied();
        topics.sort_by(|a, b| a.compare(b, topic_column));

        let mut groups = group_rows(last, first);
        let group_column = GROUP_COLUMNS.get(order.groups).copied();
        groups.sort_by(|a, b| a.compare(b, group_column));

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
            .column("TOPIC", |topic| &topic.topic)
            .column("PARTITIONS", |topic| topic.partitions)
            .column("RECORDS/S", |topic| or_dash(topic.records_per_second))
            .column("BYTES/S", |topic| bytes(topic.bytes_per_second))
            .column("SIZE", |topic| size(topic.size_bytes));
        let groups = Table::new(&self.groups)
            .column("GROUP", |group| &group.group)
            .column("STATE", |group| group.state)
            .column("LAG", |group| or_dash(group.lag))
            .column("TREND/S", |group| {
                or_dash(group.lag_change_per_second.map(trend))
            });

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
        let shown_rows = share(needed_rows, rows);
        let sort_columns = [
            None,
            TOPIC_COLUMNS.get(order.topics),
            GROUP_COLUMNS.get(order.groups),
        ];

        for ((table, shown), sort_column) in self.tables().iter().zip(shown_rows).zip(sort_columns)
        {
            let mut text = table.iter().map(|line| fit(line, width));
            let heading = text.next().unwrap_or_default();
            let heading = match sort_column {
                Some(column) => heading.replacen(column, &format!("\x1b[4m{column}\x1b[24m"), 1),
                None => heading,
            };
            lines.extend([String::new(), format!("\x1b[1m{heading}\x1b[0m")]);
            lines.extend(text.take(shown));
        }

        // On a very small screen, even the headings do not fit.
        lines.truncate(height);
        lines
    }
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
    fn compare(&self, other: &Self, column: Option<&str>) -> Ordering {
        let by_column = match column {
            Some("PARTITIONS") => other.partitions.cmp(&self.partitions),
            Some("RECORDS/S") => other.records_per_second.cmp(&self.records_per_second),
            Some("BYTES/S") => other.bytes_per_second.cmp(&self.bytes_per_second),
            Some("SIZE") => other.size_bytes.cmp(&self.size_bytes),
            _ => Ordering::Equal,
        };
        by_column.then_with(|| self.topic.cmp(&other.topic))
    }
}

impl Group {
    /// Compares by a column: names and states in ascending order, numbers in descending order.
    fn compare(&self, other: &Self, column: Option<&str>) -> Ordering {
        let by_column = match column {
            Some("STATE") => self.state.cmp(other.state),
            Some("LAG") => other.lag.cmp(&self.lag),
            Some("TREND/S") => other.lag_change_per_second.cmp(&self.lag_change_per_second),
            _ => Ordering::Equal,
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
