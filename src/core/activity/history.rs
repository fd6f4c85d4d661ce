//! Time series of the last hour and the last day, in at most 16 MiB.
//!
//! A *subject* is the thing that a series describes: the node, a log directory, a topic or a group.
//! The number of subjects with their own series is limited, so that all series fit even when they
//! are complete. The subjects with the highest *weight*, which measures how busy they are, get
//! these places. The others *overflow*: their counters are added to one shared series.
//!
//! A series has one value for each *step*: 10 seconds in the hour, and 2 minutes in the day.
//!
//! An idle subject gets no samples and costs no time. A step without a sample therefore means 0
//! for a counter, unless the subject may have overflowed at that time. Then the value is unknown.
//!
//! Every [`SAMPLE_INTERVAL_MS`], the caller calls [`History::advance`] and then [`History::record`]
//! for each kind of subject.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{DAY_MS, NAME_BYTES_MAX};

/// Time between two samples.
pub const SAMPLE_INTERVAL_MS: i64 = 10_000;
/// Half-life of the weight of a topic or group.
const WEIGHT_HALF_LIFE_MS: f64 = 600_000.0;
/// A subject replaces another only if it is this many times busier, so that similar subjects do not
/// replace each other.
const REPLACEMENT_FACTOR: f64 = 2.0;

/// The kind of thing that a series describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Node,
    /// A log directory, named by its path.
    Disk,
    Topic,
    Group,
}

/// The quantity of a series. A counter is the amount during a step, a gauge is the last value of
/// the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    /// Requests of clients.
    NodeRequests,
    NodeBytesIn,
    NodeRecordsIn,
    NodeBytesOut,
    /// Quantiles of the last minutes, including the wait for replicas.
    NodeProduceP50Ms,
    NodeProduceP99Ms,
    /// Quantile of the last minutes, without the wait for new records.
    NodeFetchP99Ms,
    DiskTotalBytes,
    DiskUsableBytes,
    TopicBytesIn,
    TopicRecordsIn,
    TopicBytesOut,
    /// Sum of the committed offsets.
    GroupCommittedOffsets,
    /// Sum of the high watermarks of the partitions with a committed offset.
    GroupEndOffsets,
    GroupLag,
    /// Counts at most 10 rebalances per sample.
    GroupRebalances,
}

/// Time range of a series, which also determines its step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Range {
    /// 360 steps of 10 seconds.
    #[default]
    Hour,
    /// 720 steps of 2 minutes.
    Day,
}

/// Identifies a series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SeriesName {
    pub metric: Metric,
    /// The log directory, topic or group. `None` for the node, and for the sum of the subjects
    /// without their own series.
    pub subject: Option<String>,
}

/// Values at regular times. The steps of all brokers are aligned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    pub name: SeriesName,
    /// Start of the first step.
    pub start_ms: i64,
    pub step_ms: i64,
    /// `None` if the value is unknown or was not sampled. The last step of a day may be incomplete.
    pub values: Vec<Option<f64>>,
}

/// Values of one subject for one interval.
#[derive(Clone, Debug)]
pub struct Sample {
    /// `None` for the node.
    pub name: Option<String>,
    /// How busy the subject is, compared with others of its kind. With 0, the sample only updates
    /// existing series.
    pub weight: f64,
    pub values: Vec<(Metric, f64)>,
}

/// All series of a broker.
pub struct History {
    /// Start of the first and the latest interval.
    first_ms: i64,
    latest_ms: i64,
    subjects: BTreeMap<Subject, Entries>,
}

/// The series of all subjects of one kind.
#[derive(Default)]
struct Entries {
    named: BTreeMap<String, Entry>,
    /// The node, or the sum of the subjects that have no entry of their own.
    unnamed: Entry,
    /// Start of the latest interval in which a sample or an entry was dropped. Until then, a
    /// missing counter is unknown; afterwards it is 0.
    overflowed_ms: Option<i64>,
}

/// The series of one subject.
#[derive(Default)]
struct Entry {
    /// The value of `Entries::overflowed_ms` when the entry was created. Up to that time, the
    /// samples of this subject may have gone to the shared series, so its missing counters are
    /// unknown.
    unknown_until_ms: Option<i64>,
    sampled_ms: i64,
    /// How busy the subject was at `sampled_ms`. See [`Self::weight_at`].
    weight: f64,
    /// The points of the hour and of the day, indexed by [`Range`].
    series: BTreeMap<Metric, [Points; 2]>,
}

/// Values of consecutive steps, numbered from the Unix epoch. NaN marks a step without a sample.
#[derive(Default)]
struct Points {
    first_step: i64,
    values: VecDeque<f64>,
}

/// The stored data for one series.
#[derive(Default)]
struct StoredSeries<'a> {
    /// `None` if no values are stored.
    points: Option<&'a Points>,
    /// Time up to which samples of the series may have been dropped.
    unknown_until_ms: Option<i64>,
}

impl Subject {
    /// Returns how many subjects of this kind can have their own series.
    fn entries_max(self) -> usize {
        match self {
            // The node has no name, so it uses `Entries::unnamed`.
            Self::Node => 0,
            Self::Disk => 32,
            Self::Topic => 250,
            Self::Group => 175,
        }
    }
}

impl Metric {
    pub fn subject(self) -> Subject {
        use Metric::*;
        match self {
            NodeRequests | NodeBytesIn | NodeRecordsIn | NodeBytesOut => Subject::Node,
            NodeProduceP50Ms | NodeProduceP99Ms | NodeFetchP99Ms => Subject::Node,
            DiskTotalBytes | DiskUsableBytes => Subject::Disk,
            TopicBytesIn | TopicRecordsIn | TopicBytesOut => Subject::Topic,
            GroupCommittedOffsets | GroupEndOffsets | GroupLag | GroupRebalances => Subject::Group,
        }
    }

    /// Returns whether the metric is a counter rather than a gauge.
    pub fn is_counter(self) -> bool {
        use Metric::*;
        matches!(
            self,
            NodeRequests
                | NodeBytesIn
                | NodeRecordsIn
                | NodeBytesOut
                | TopicBytesIn
                | TopicRecordsIn
                | TopicBytesOut
                | GroupRebalances
        )
    }
}

impl Range {
    pub fn step_ms(self) -> i64 {
        match self {
            Self::Hour => SAMPLE_INTERVAL_MS,
            Self::Day => 120_000,
        }
    }

    fn steps(self) -> i64 {
        match self {
            Self::Hour => 360,
            Self::Day => 720,
        }
    }
}

impl Series {
    /// Returns the value of the step that contains this time.
    pub fn value_at(&self, time_ms: i64) -> Option<f64> {
        let elapsed_ms = time_ms.checked_sub(self.start_ms)?;
        let step = elapsed_ms.checked_div_euclid(self.step_ms)?;
        let index = usize::try_from(step).ok()?;
        *self.values.get(index)?
    }
}

impl History {
    pub fn new(now_ms: i64) -> Self {
        Self {
            first_ms: now_ms,
            // No interval has ended yet, so the latest one lies before the first.
            latest_ms: now_ms - SAMPLE_INTERVAL_MS,
            subjects: BTreeMap::new(),
        }
    }

    /// Starts the samples of the interval that has just ended. `now_ms` is rounded to a multiple of
    /// the interval, so a timer that fires slightly early or late neither skips nor repeats a step.
    pub fn advance(&mut self, now_ms: i64) {
        let previous_ms = self.latest_ms;
        let current_step = (now_ms + SAMPLE_INTERVAL_MS / 2) / SAMPLE_INTERVAL_MS;
        self.latest_ms = (current_step - 1) * SAMPLE_INTERVAL_MS;

        // Entries without a sample for a day are removed once per step of the day.
        let day_step_ms = Range::Day.step_ms();
        if previous_ms / day_step_ms != self.latest_ms / day_step_ms {
            for entries in self.subjects.values_mut() {
                entries
                    .named
                    .retain(|_, entry| now_ms - entry.sampled_ms < DAY_MS);
            }
        }
    }

    /// Stores samples for the latest interval.
    pub fn record(&mut self, subject: Subject, samples: Vec<Sample>) {
        let time_ms = self.latest_ms;
        let entries = self.subjects.entry(subject).or_default();

        let mut candidates = Vec::new();
        for sample in samples {
            let entry = match &sample.name {
                Some(name) => entries.named.get_mut(name),
                None => Some(&mut entries.unnamed),
            };
            if let Some(entry) = entry {
                entry.record(sample, time_ms);
            } else if sample.weight > 0.0 {
                candidates.push(sample);
            }
        }

        candidates.sort_by(|a, b| b.weight.total_cmp(&a.weight));
        entries.insert(candidates, subject.entries_max(), time_ms);
    }

    /// Returns the log directories, topics or groups that have their own series.
    pub fn names(&self, subject: Subject) -> Vec<String> {
        match self.subjects.get(&subject) {
            Some(entries) => entries.named.keys().cloned().collect(),
            None => Vec::new(),
        }
    }

    /// Returns a series up to the latest interval. It starts later than its range if the node has
    /// not run that long.
    pub fn series(&self, name: &SeriesName, range: Range) -> Series {
        let StoredSeries {
            points,
            unknown_until_ms,
        } = self.stored_series(name, range);

        let step_ms = range.step_ms();
        let last_step = self.latest_ms / step_ms;
        let first_step = (self.first_ms / step_ms).max(last_step + 1 - range.steps());

        let value_at = |step: i64| {
            if let Some(value) = points.and_then(|points| points.get(step)) {
                return Some(value);
            }

            // An idle subject gets no sample, so a missing counter is 0, unless its sample may have
            // been dropped.
            let may_be_dropped =
                unknown_until_ms.is_some_and(|until_ms| step * step_ms <= until_ms);
            (name.metric.is_counter() && !may_be_dropped).then_some(0.0)
        };

        Series {
            name: name.clone(),
            start_ms: first_step * step_ms,
            step_ms,
            values: (first_step..=last_step).map(value_at).collect(),
        }
    }

    fn stored_series(&self, name: &SeriesName, range: Range) -> StoredSeries<'_> {
        let Some(entries) = self.subjects.get(&name.metric.subject()) else {
            return StoredSeries::default();
        };
        let entry = match &name.subject {
            Some(subject) => entries.named.get(subject),
            None => Some(&entries.unnamed),
        };
        let Some(entry) = entry else {
            return StoredSeries {
                points: None,
                unknown_until_ms: entries.overflowed_ms,
            };
        };

        let points = entry
            .series
            .get(&name.metric)
            .map(|ranges| &ranges[range as usize]);
        StoredSeries {
            points,
            unknown_until_ms: entry.unknown_until_ms,
        }
    }
}

impl Entries {
    /// Adds entries for new subjects. `samples` must be ordered by descending weight.
    ///
    /// If the table is full, a new subject replaces the entry with the lowest weight, provided that
    /// it is [`REPLACEMENT_FACTOR`] times busier. Otherwise its sample overflows.
    fn insert(&mut self, samples: Vec<Sample>, entries_max: usize, time_ms: i64) {
        // Read before the loop: an overflow in this call does not affect the subjects that get an
        // entry.
        let unknown_until_ms = self.overflowed_ms;

        let mut samples = samples.into_iter();
        for mut sample in samples.by_ref() {
            let name = sample.name.take();
            let Some(name) = name.filter(|name| name.len() <= NAME_BYTES_MAX) else {
                self.record_overflow(sample, time_ms);
                continue;
            };

            if self.named.len() >= entries_max {
                let Some(lightest) = self.replaceable_by(sample.weight, time_ms) else {
                    self.record_overflow(sample, time_ms);
                    break;
                };
                self.named.remove(&lightest);
                self.overflowed_ms = Some(time_ms);
            }

            let entry = self.named.entry(name).or_default();
            entry.unknown_until_ms = unknown_until_ms;
            entry.record(sample, time_ms);
        }

        // Once a sample is too light to replace an entry, the remaining ones are too.
        for sample in samples {
            self.record_overflow(sample, time_ms);
        }
    }

    /// Adds the counters of a subject without an entry to the sum of such subjects. Its gauges are
    /// dropped.
    fn record_overflow(&mut self, mut sample: Sample, time_ms: i64) {
        self.overflowed_ms = Some(time_ms);
        sample.values.retain(|(metric, _)| metric.is_counter());
        self.unnamed.record(sample, time_ms);
    }

    /// Returns the name of the lightest entry, if a subject of this weight is busy enough to
    /// replace it.
    fn replaceable_by(&self, weight: f64, time_ms: i64) -> Option<String> {
        let (lowest_weight, name) = self
            .named
            .iter()
            .map(|(name, entry)| (entry.weight_at(time_ms), name))
            .min_by(|(a, _), (b, _)| a.total_cmp(b))?;

        (lowest_weight < weight / REPLACEMENT_FACTOR).then(|| name.clone())
    }
}

impl Entry {
    /// Returns the weight, which decays exponentially since the last sample.
    fn weight_at(&self, time_ms: i64) -> f64 {
        let idle_ms = (time_ms - self.sampled_ms).max(0);
        self.weight * 0.5_f64.powf(idle_ms as f64 / WEIGHT_HALF_LIFE_MS)
    }

    fn record(&mut self, sample: Sample, time_ms: i64) {
        // The weight is a decaying peak, so one quiet interval does not cost a busy subject its
        // entry.
        self.weight = self.weight_at(time_ms).max(sample.weight);
        self.sampled_ms = time_ms;

        for (metric, value) in sample.values {
            let ranges = self.series.entry(metric).or_default();
            for (points, range) in ranges.iter_mut().zip([Range::Hour, Range::Day]) {
                let step = time_ms / range.step_ms();
                // The samples of one step add up for a counter, and replace each other for a gauge.
                let base = match points.get(step) {
                    Some(earlier) if metric.is_counter() => earlier,
                    _ => 0.0,
                };
                points.set(step, value + base, range.steps());
            }
        }
    }
}

impl Points {
    fn get(&self, step: i64) -> Option<f64> {
        let index = usize::try_from(step - self.first_step).ok()?;
        let value = self.values.get(index)?;
        value.is_finite().then_some(*value)
    }

    /// Makes `step` the last step. Later steps exist only if the clock was set back, and are
    /// removed.
    fn set(&mut self, step: i64, value: f64, steps_max: i64) {
        self.expire(step, steps_max);

        let index = (step - self.first_step) as usize;
        if index >= self.values.capacity() {
            // The default growth would exceed the size of a complete series.
            let capacity = (2 * index + 1).min(steps_max as usize);
            self.values.reserve_exact(capacity - self.values.len());
        }

        // `resize` fills skipped steps with NaN, or removes the values from `step` on.
        self.values.resize(index, f64::NAN);
        self.values.push_back(value);
    }

    /// Removes the values before the `steps_max` steps that end with `last_step`.
    fn expire(&mut self, last_step: i64, steps_max: i64) {
        let oldest_kept_step = last_step + 1 - steps_max;
        let expired_count = (oldest_kept_step - self.first_step).max(0);

        let are_all_expired = expired_count >= self.values.len() as i64;
        let is_clock_set_back = last_step < self.first_step;
        if are_all_expired || is_clock_set_back {
            self.values.clear();
            self.first_step = last_step;
        } else {
            self.values.drain(..expired_count as usize);
            self.first_step += expired_count;
        }
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the history: steps, gaps, the choice of series, and the memory limit.

    use super::Metric::*;
    use super::*;

    const START_MS: i64 = 1_800_000_000_000;

    fn sample(name: &str, weight: f64, values: &[(Metric, f64)]) -> Sample {
        Sample {
            name: Some(name.to_owned()),
            weight,
            values: values.to_vec(),
        }
    }

    fn values(
        history: &History,
        metric: Metric,
        subject: Option<&str>,
        range: Range,
    ) -> Vec<Option<f64>> {
        let subject = subject.map(str::to_owned);
        history
            .series(&SeriesName { metric, subject }, range)
            .values
    }

    #[test]
    fn counters_are_summed_and_gauges_keep_their_last_value() {
        let mut history = History::new(START_MS);
        assert_eq!(values(&history, TopicBytesIn, Some("t"), Range::Hour), []);

        for (elapsed_ms, value) in [(20_020, 1.0), (29_990, 2.0), (50_000, 4.0)] {
            history.advance(START_MS + elapsed_ms);
            let both = [(GroupRebalances, value), (GroupLag, value)];
            history.record(Subject::Group, vec![sample("g", 1.0, &both)]);
        }

        let of = |metric, range| values(&history, metric, Some("g"), range);
        assert_eq!(
            of(GroupRebalances, Range::Hour),
            [0.0, 1.0, 2.0, 0.0, 4.0].map(Some)
        );
        assert_eq!(
            of(GroupLag, Range::Hour),
            [None, Some(1.0), Some(2.0), None, Some(4.0)]
        );
        assert_eq!(of(GroupRebalances, Range::Day), [Some(7.0)]);
        assert_eq!(of(GroupLag, Range::Day), [Some(4.0)]);
    }

    #[test]
    fn the_clock_may_jump() {
        let mut history = History::new(START_MS);
        for (value, elapsed_ms) in [
            (1.0, 400 * DAY_MS),
            (2.0, 10_000),
            (3.0, 40_000),
            (4.0, 20_000),
        ] {
            history.advance(START_MS + elapsed_ms);
            history.record(Subject::Group, vec![sample("g", 1.0, &[(GroupLag, value)])]);
        }

        assert_eq!(
            values(&history, GroupLag, Some("g"), Range::Hour),
            [Some(2.0), Some(4.0)]
        );

        history.advance(START_MS + 2 * DAY_MS);
        assert!(history.names(Subject::Group).is_empty());
    }

    #[test]
    fn the_busiest_topics_have_their_own_series() {
        let mut history = History::new(START_MS);
        let topic = |name: &str, bytes| sample(name, bytes, &[(TopicBytesIn, bytes)]);

        history.advance(START_MS + 10_000);
        let topics = (1..=300).map(|n| topic(&n.to_string(), f64::from(n)));
        history.record(Subject::Topic, topics.collect());

        history.advance(START_MS + 20_000);
        history.record(
            Subject::Topic,
            vec![topic("busy", 1000.0), topic("similar", 60.0)],
        );

        let of = |metric, subject| values(&history, metric, subject, Range::Hour);
        assert_eq!(of(TopicBytesIn, Some("300")), [Some(300.0), Some(0.0)]);
        assert_eq!(of(TopicBytesIn, Some("busy")), [None, Some(1000.0)]);
        for dropped in ["1", "51", "similar"] {
            assert_eq!(of(TopicBytesIn, Some(dropped)), [None, None]);
        }
        // The shared series has the sum of the topics 1 to 50, and then the topic "similar".
        assert_eq!(of(TopicBytesIn, None), [Some(1275.0), Some(60.0)]);
    }

    #[test]
    fn complete_series_fit_into_16_mib() {
        let mut history = History::new(START_MS);
        // The samples cover 25 hours, and the value of each is its number.
        for step in 1..=9000 {
            history.advance(START_MS + step * SAMPLE_INTERVAL_MS);
            history.record(
                Subject::Group,
                vec![sample("g", 1.0, &[(GroupLag, step as f64)])],
            );
        }

        let hour = values(&history, GroupLag, Some("g"), Range::Hour);
        assert_eq!(
            (hour.len(), hour[0], hour[359]),
            (360, Some(8641.0), Some(9000.0))
        );

        let day = values(&history, GroupLag, Some("g"), Range::Day);
        assert_eq!((day.len(), day[0]), (720, Some(372.0)));

        let points = &history.subjects[&Subject::Group].named["g"].series[&GroupLag];
        let series_bytes: usize = points
            .iter()
            .map(|points| points.values.capacity() * 8)
            .sum();
        // The name, the entry and one node of its map.
        let overhead_bytes = 1500;
        // Each kind of subject has this number of metrics, and one unnamed entry.
        let bytes = [
            (Subject::Node, 7),
            (Subject::Disk, 2),
            (Subject::Topic, 3),
            (Subject::Group, 4),
        ]
        .map(|(subject, metrics)| {
            (subject.entries_max() + 1) * (metrics * series_bytes + overhead_bytes)
        });
        assert!(bytes.iter().sum::<usize>() <= 16 << 20, "{bytes:?}");
    }
}
