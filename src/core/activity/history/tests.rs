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

fn values(history: &History, metric: Metric, subject: Option<&str>, range: Range) -> Vec<Option<f64>> {
    let subject = subject.map(str::to_owned);
    history.series(&SeriesName { metric, subject }, range).values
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
    for (value, elapsed_ms) in [(1.0, 400 * DAY_MS), (2.0, 10_000), (3.0, 40_000), (4.0, 20_000)] {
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
    assert_eq!(of(TopicBytesIn, None), [Some(1275.0), Some(60.0)]);
}

#[test]
fn complete_series_fit_into_16_mib() {
    let mut history = History::new(START_MS);
    for step in 1..=9000 {
        history.advance(START_MS + step * SAMPLE_INTERVAL_MS);
        history.record(Subject::Group, vec![sample("g", 1.0, &[(GroupLag, step as f64)])]);
    }
    let hour = values(&history, GroupLag, Some("g"), Range::Hour);
    assert_eq!(
        (hour.len(), hour[0], hour[359]),
        (360, Some(8641.0), Some(9000.0))
    );
    let day = values(&history, GroupLag, Some("g"), Range::Day);
    assert_eq!((day.len(), day[0]), (720, Some(372.0)));
    let points = &history.subjects[&Subject::Group].named["g"].series[&GroupLag];
    let series_bytes: usize = points.iter().map(|points| points.values.capacity() * 8).sum();
    // The name, the entry and one node of its map.
    let overhead_bytes = 1500;
    let bytes = [
        (Subject::Node, 7),
        (Subject::Disk, 2),
        (Subject::Topic, 3),
        (Subject::Group, 4),
    ]
    .map(|(subject, metrics)| (subject.entries_max() + 1) * (metrics * series_bytes + overhead_bytes));
    assert!(bytes.iter().sum::<usize>() <= 16 << 20, "{bytes:?}");
}
