//! Rates between measurements, as tables and as lines of the screen.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_client::{GroupState, terminal};
use ottla_client_operations::measurement::Measurement;
use ottla_client_operations::sizes::size;
use serde::Serialize;

use super::super::output::{Table, count, or_dash};
use super::screen::fit;

const TOPIC_COLUMNS: &[&str] = &["TOPIC", "PARTITIONS", "RECORDS/S", "BYTES/S", "SIZE"];
const GROUP_COLUMNS: &[&str] = &["GROUP", "STATE", "LAG", "TREND/S"];
const TABLES: usize = 3;
const KEYS: &str = "left/right: sort topics   up/down: sort groups   q: quit";

/// Columns by which topics and groups are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    topics: usize,
    groups: usize,
}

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

#[derive(Default, Serialize)]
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
    /// Sorts topics by write rate and groups by lag.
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
        let rate = |change: i64, since: &Measurement| {
            let seconds = (last.time - since.time).as_secs_f64();
            (seconds > 0.0).then(|| (change as f64 / seconds).round() as i64)
        };
        let brokers = last.brokers.iter().map(|(id, broker)| {
            let before = previous
                .brokers
                .get(id)
                .map_or(broker.size, |before| before.size);
            Broker {
                id: *id,
                address: broker.address.clone(),
                leaders: broker.leaders,
                size_bytes: broker.size,
                // Clamp at 0, because logs shrink when segments are deleted.
                written_bytes_per_second: rate((broker.size - before).max(0), previous),
            }
        });
        let mut topics: BTreeMap<&str, Topic> = BTreeMap::new();
        for (partition, now) in &last.partitions {
            let before = previous.partitions.get(partition).unwrap_or(now);
            let records = now
                .end
                .zip(before.end)
                .map_or(0, |(now, before)| (now - before).max(0));
            let topic = topics.entry(&partition.topic).or_default();
            topic.partitions += 1;
            topic.size_bytes += now.size;
            *topic.records_per_second.get_or_insert(0) += records;
            *topic.bytes_per_second.get_or_insert(0) += (now.size - before.size).max(0);
        }
        let topics = topics.into_iter().map(|(name, topic)| Topic {
            topic: name.to_owned(),
            records_per_second: topic
                .records_per_second
                .and_then(|records| rate(records, previous)),
            bytes_per_second: topic
                .bytes_per_second
                .and_then(|bytes| rate(bytes, previous)),
            ..topic
        });
        let groups = last.groups.iter().map(|(id, group)| {
            let before = first.groups.get(id).and_then(|before| before.lag);
            Group {
                group: id.clone(),
                state: group.state.map_or("Unknown", GroupState::name),
                lag: group.lag,
                lag_change_per_second: group
                    .lag
                    .zip(before)
                    .and_then(|(now, before)| rate(now - before, first)),
            }
        });
        let mut view = Self {
            brokers: brokers.collect(),
            topics: topics.collect(),
            groups: groups.collect(),
            missing_groups: last.missing_groups.clone(),
        };
        view.topics.sort_by(|a, b| a.compare(b, order.topics));
        view.groups.sort_by(|a, b| a.compare(b, order.groups));
        view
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
        let shown = share(
            [self.brokers.len(), self.topics.len(), self.groups.len()],
            rows,
        );
        let sorted = [
            None,
            TOPIC_COLUMNS.get(order.topics),
            GROUP_COLUMNS.get(order.groups),
        ];
        for ((table, shown), sorted) in self.tables().iter().zip(shown).zip(sorted) {
            let mut text = table.iter().map(|line| fit(line, width));
            let heading = text.next().unwrap_or_default();
            let heading = match sorted {
                Some(column) => heading.replacen(column, &format!("\x1b[4m{column}\x1b[24m"), 1),
                None => heading,
            };
            lines.extend([String::new(), format!("\x1b[1m{heading}\x1b[0m")]);
            lines.extend(text.take(shown));
        }
        lines.truncate(height);
        lines
    }
}

impl Topic {
    /// Compares by a column: names in ascending order, numbers in descending order.
    fn compare(&self, other: &Self, column: usize) -> Ordering {
        let by_column = match column {
            1 => other.partitions.cmp(&self.partitions),
            2 => other.records_per_second.cmp(&self.records_per_second),
            3 => other.bytes_per_second.cmp(&self.bytes_per_second),
            4 => other.size_bytes.cmp(&self.size_bytes),
            _ => Ordering::Equal,
        };
        by_column.then_with(|| self.topic.cmp(&other.topic))
    }
}

impl Group {
    fn compare(&self, other: &Self, column: usize) -> Ordering {
        let by_column = match column {
            1 => self.state.cmp(other.state),
            2 => other.lag.cmp(&self.lag),
            3 => other.lag_change_per_second.cmp(&self.lag_change_per_second),
            _ => Ordering::Equal,
        };
        by_column.then_with(|| self.group.cmp(&other.group))
    }
}

/// Divides the rows of the screen among the tables. A table does not get more than it needs.
fn share(needed: [usize; TABLES], rows: usize) -> [usize; TABLES] {
    let mut shown = [0; TABLES];
    for _ in 0..rows {
        let open = shown
            .iter_mut()
            .zip(needed)
            .filter(|(shown, needed)| **shown < *needed);
        match open.min_by_key(|(shown, _)| **shown) {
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
