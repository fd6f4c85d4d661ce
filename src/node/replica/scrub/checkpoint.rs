//! `scrub-checkpoint`: progress of the scrubber, which verifies all logs of a log directory in
//! periodic *passes*. With this file, a pass continues after a restart.
//!
//! ```text
//! 0                        version
//! 1798500000000 -1         start of the latest pass, and end of the latest complete pass or -1
//! orders 3 1500            next segment of the current pass; the line is missing between passes
//! ```
//! Apache Kafka ignores the file. A damaged file at most repeats a pass, or omits segments from
//! one.

use std::io::Read as _;
use std::path::Path;

use ottla_base::TopicPartition;

pub(super) const FILE_NAME: &str = "scrub-checkpoint";
const FILE_BYTES_MAX: u64 = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// Start of the latest pass, which may still be running.
    pub started_ms: Option<i64>,
    /// End of the latest complete pass.
    pub completed_ms: Option<i64>,
    /// Partition and offset at which the current pass continues.
    pub next: Option<(TopicPartition, i64)>,
}

impl Checkpoint {
    /// Returns an empty checkpoint if the file is missing or invalid.
    pub fn read(dir: &Path) -> Self {
        let Ok(file) = std::fs::File::open(dir.join(FILE_NAME)) else {
            return Self::default();
        };

        let mut text = String::new();
        match file.take(FILE_BYTES_MAX).read_to_string(&mut text) {
            Ok(_) => Self::parse(&text).unwrap_or_default(),
            Err(_) => Self::default(),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let ["0", started, completed, next @ ..] = words.as_slice() else {
            return None;
        };

        let next = match next {
            [] => None,
            [topic, partition, offset] => {
                let name = TopicPartition::new(*topic, partition.parse().ok()?);
                Some((name, offset.parse().ok()?))
            }
            _ => return None,
        };

        let time = |text: &str| text.parse().ok().filter(|ms| *ms >= 0);
        Some(Self {
            started_ms: time(started),
            completed_ms: time(completed),
            next,
        })
    }

    /// Returns the contents of the file.
    pub fn text(&self) -> String {
        let started = self.started_ms.unwrap_or(-1);
        let completed = self.completed_ms.unwrap_or(-1);
        let next = match &self.next {
            Some((name, offset)) => format!("{} {} {offset}\n", name.topic, name.partition),
            None => String::new(),
        };

        format!("0\n{started} {completed}\n{next}")
    }
}
