//! Lower bound for the cost of new partitions: creates the same directories as Apache Kafka, each
//! with a topic id. The time depends strongly on the state of the file system, for example if many
//! files were deleted shortly before.
//!
//! Also the lower bound for their recovery after a crash.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Result;
use clap::Args;

use crate::process::{Cpu, Work};

/// Contents of a `partition.metadata` file.
const PARTITION_METADATA: &str = "version: 0\ntopic_id: pfQHabDoSveVs1T3RkUQXg";

#[derive(Args)]
pub struct CreateOptions {
    /// Directory for the test, on the same disk as the brokers' data. Its new contents are deleted
    /// at the end.
    #[arg(long)]
    dir: PathBuf,
    #[arg(long)]
    topics: usize,
    /// Partitions per topic.
    #[arg(long)]
    partitions: usize,
}

/// Does not sync the directories, because neither Ottla nor Apache Kafka does so before it responds
/// to CreateTopics.
pub fn create(options: CreateOptions) -> Result<()> {
    let root = options.dir.join("floor-create");
    fs::create_dir_all(&root)?;

    let started_at = Instant::now();
    let cpu_before = Cpu::of_this_thread()?;
    for topic in 0..options.topics {
        for partition in 0..options.partitions {
            let dir = root.join(format!("many-{topic}-{partition}"));
            fs::create_dir(&dir)?;
            fs::write(dir.join("partition.metadata"), PARTITION_METADATA)?;
        }
    }
    let elapsed = started_at.elapsed();
    let cpu = Cpu::of_this_thread()?.since(cpu_before);

    fs::remove_dir_all(&root)?;
    let work = Work::of((options.topics * options.partitions) as u64);
    work.print("floor-create", elapsed, cpu, None)
}

#[derive(Args)]
pub struct ScanOptions {
    /// Log directory of a stopped broker.
    #[arg(long)]
    dir: PathBuf,
}

/// Lists each partition directory, and reads its topic id and its segments, on one thread.
pub fn scan(options: &ScanOptions) -> Result<()> {
    let started_at = Instant::now();
    let cpu_before = Cpu::of_this_thread()?;

    let mut partitions = 0;
    for entry in fs::read_dir(&options.dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            partitions += 1;
            read_partition(&entry.path())?;
        }
    }

    let cpu = Cpu::of_this_thread()?.since(cpu_before);
    Work::of(partitions).print("floor-scan", started_at.elapsed(), cpu, None)
}

fn read_partition(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let extension = path.extension().unwrap_or_default();
        if extension == "log" || extension == "metadata" {
            fs::read(path)?;
        }
    }
    Ok(())
}
