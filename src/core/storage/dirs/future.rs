//! Moves a log to another log directory: a copy with the suffix `-future` replaces the log once it
//! has caught up.
//!
//! The next start would fail if two directories contained the partition under its plain name, such
//! as `orders-3`. The replacement (*promotion*) therefore has these steps:
//!
//! 1. Flush the copy and checkpoint its log start offset, so that a crash does not restore records
//!    that DeleteRecords has removed.
//! 2. Write a marker file into the copy, which shows that the copy is complete.
//! 3. Rename the old log to `-delete`.
//! 4. Rename the copy to the plain name, and remove the marker.
//!
//! After a crash before step 3, the next start finds the old log and deletes the copy. After a
//! crash between steps 3 and 4, it finds only the marked copy, and performs step 4.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_base::{TopicPartition, Uuid};

use super::creation::make_durable_dir;
use super::{LogDir, LogDirs, suffixed_path};
use crate::error::{Result, StorageError};
use crate::log::Log;
use crate::log::load::Checkpointed;
use crate::names::suffixed_dir_name;
use crate::partition_dir::PartitionDir;

/// Name of the file that marks a copy as complete. Apache Kafka ignores unknown files.
const COMPLETE_MARKER: &str = "move-complete";

/// The copy of a move that the previous process has not finished.
pub(super) struct UnfinishedCopy {
    partition: TopicPartition,
    dir_id: Uuid,
    path: PathBuf,
    /// The log directory that had the partition under its plain name.
    original_dir: Option<Arc<LogDir>>,
}

impl LogDirs {
    pub fn future_logs(&self) -> Vec<Arc<Log>> {
        self.futures.read().values().cloned().collect()
    }

    pub fn future_log(&self, partition: &TopicPartition) -> Option<Arc<Log>> {
        self.futures.read().get(partition).cloned()
    }

    /// Returns the moves between log directories that were in progress when the last process ended.
    pub fn take_interrupted_moves(&self) -> Vec<(TopicPartition, Uuid)> {
        std::mem::take(&mut *self.interrupted_moves.lock())
    }

    /// Creates an empty log in the directory `dir` for a copy of `source`.
    pub fn create_future(&self, source: &Log, dir: Uuid, now_ms: i64) -> Result<Arc<Log>> {
        let dir = self.target_dir(dir)?;
        dir.disk().check()?;

        let partition = source.topic_partition();
        self.remove_old_checkpoints(partition, dir)?;
        let path = dir
            .path()
            .join(suffixed_dir_name(partition, Uuid::new_v4(), "future"));
        make_durable_dir(dir, &path, source.topic_id())?;

        let partition_dir = PartitionDir::new(Arc::clone(dir.disk()), path);
        let identity = dir.log_identity(partition, source.topic_id());
        let config = source.config();
        let future = self.open_log(
            partition_dir,
            identity,
            config,
            Checkpointed::NOTHING,
            now_ms,
        )?;

        self.futures
            .write()
            .insert(partition.clone(), Arc::clone(&future));
        Ok(future)
    }

    /// Rejects further appends to all copies. Their files stay.
    pub fn close_future_logs(&self) {
        for future in self.future_logs() {
            future.close_for_appends();
        }
    }

    fn target_dir(&self, id: Uuid) -> Result<&Arc<LogDir>> {
        self.dir(id)
            .ok_or_else(|| StorageError::Directory(format!("there is no log directory {id}")))
    }

    /// Cancels a move and deletes the copy.
    pub fn cancel_future(&self, future: &Arc<Log>, now_ms: i64) -> Result<()> {
        let partition = future.topic_partition();
        self.futures.write().remove(partition);
        let dir = self.target_dir(future.dir_id())?;
        dir.promoting.lock().remove(partition);

        self.discard(future, now_ms)
    }

    /// Replaces `current` by `future`. The files of `current` are deleted later. Neither log may be
    /// written to meanwhile.
    pub fn promote_future(&self, future: &Arc<Log>, current: &Arc<Log>, now_ms: i64) -> Result<()> {
        let partition = future.topic_partition();
        future.flush()?;

        // The checkpoints of the target directory include the copy from here on.
        let dir = self.target_dir(future.dir_id())?;
        dir.promoting
            .lock()
            .insert(partition.clone(), Arc::clone(future));
        self.checkpoint_log_starts(dir)?;

        let disk = future.disk();
        // Only the existence of the marker matters, not its content.
        disk.replace(&future.path().join(COMPLETE_MARKER), b"whole\n")?;

        // A failed exchange leaves the old log closed. Its directory then goes offline, so that
        // another replica leads. A lack of file descriptors must not cause that.
        let roots = [current.disk().open_root()?, disk.open_root()?];
        self.exchange_directories(future, current, &roots, now_ms)
            .inspect_err(|error| current.disk().go_offline(error))?;

        // Register the log before it leaves `promoting`, so that no checkpoint misses it.
        self.futures.write().remove(partition);
        self.register_log(future);
        dir.promoting.lock().remove(partition);
        Ok(())
    }

    /// Discards the old log, and gives its name to the copy. After the first rename, the next start
    /// completes the move. `roots` are the open log directories of both.
    fn exchange_directories(
        &self,
        future: &Log,
        current: &Arc<Log>,
        [current_root, future_root]: &[File; 2],
        now_ms: i64,
    ) -> Result<()> {
        current.close_for_appends();
        let discarded_path = suffixed_path(current, "delete");
        current.partition_dir().rename_unsynced(&discarded_path)?;
        current.disk().sync_root(current_root)?;

        let delay_ms = current.config().file_delete_delay_ms;
        self.deferred_io.unlink_log_later(current, now_ms, delay_ms);

        let name = future.topic_partition().to_string();
        let new_path = future.path().with_file_name(name);
        future.partition_dir().rename_unsynced(&new_path)?;
        future.disk().sync_root(future_root)?;
        future.disk().remove(&new_path.join(COMPLETE_MARKER))
    }

    /// Handles a copy found at startup. If it is complete and the original log is gone, it takes
    /// the place of the log, and its new path is returned. Any other copy is left to
    /// [`Self::discard_unfinished_copies`].
    pub(super) fn finish_move(
        &self,
        dir: &LogDir,
        partition: &TopicPartition,
        path: PathBuf,
    ) -> Result<Option<PathBuf>> {
        let name = partition.to_string();
        tracing::warn!(path = %path.display(), "found an interrupted move between log directories");

        let original_dir = self.dirs.iter().find(|dir| dir.path().join(&name).exists());
        if original_dir.is_some() || !path.join(COMPLETE_MARKER).exists() {
            self.unfinished_copies.lock().push(UnfinishedCopy {
                partition: partition.clone(),
                dir_id: dir.id(),
                path,
                original_dir: original_dir.cloned(),
            });
            return Ok(None);
        }

        let new_path = dir.path().join(&name);
        dir.disk().rename(&path, &new_path)?;
        dir.disk().sync_dir(dir.path())?;
        dir.disk().remove(&new_path.join(COMPLETE_MARKER))?;
        Ok(Some(new_path))
    }

    /// Deletes the unfinished copies that have an original, and records their moves as interrupted.
    /// Called after all logs are loaded.
    ///
    /// A copy stays if its original may be in an offline directory. The metadata may already name
    /// the target, so only the copy shows later starts that they must not create the replica there.
    pub(super) fn discard_unfinished_copies(&self, now_ms: i64) {
        let has_offline_dir = self.dirs.iter().any(|dir| dir.is_offline());
        let is_original_available = |copy: &mut UnfinishedCopy| match &copy.original_dir {
            Some(dir) => !dir.is_offline(),
            None => !has_offline_dir,
        };

        let mut copies = self.unfinished_copies.lock();
        for copy in copies.extract_if(.., is_original_available) {
            if copy.original_dir.is_some()
                && let Some(dir) = self.dir(copy.dir_id)
            {
                self.deferred_io
                    .unlink_later(dir.disk(), vec![copy.path], now_ms, 0);
                self.interrupted_moves
                    .lock()
                    .push((copy.partition, copy.dir_id));
            }
        }
    }

    pub(super) fn has_unfinished_copy(&self, partition: &TopicPartition) -> bool {
        let copies = self.unfinished_copies.lock();
        copies.iter().any(|copy| copy.partition == *partition)
    }

    /// Renames the directory of a replaced log to `-delete` and schedules its deletion.
    fn discard(&self, log: &Arc<Log>, now_ms: i64) -> Result<()> {
        log.close_for_appends();
        log.partition_dir().rename(&suffixed_path(log, "delete"))?;
        let delay_ms = log.config().file_delete_delay_ms;
        self.deferred_io.unlink_log_later(log, now_ms, delay_ms);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::dirs::tests::{Node, TOPIC_ID};
    use crate::tests::faults;

    /// Returns a node whose first directory fails during its load once the flag is set.
    fn node_with_fragile_dir(dirs: usize) -> (Node, Arc<AtomicBool>) {
        let is_broken = Arc::new(AtomicBool::new(false));
        let fails = Arc::clone(&is_broken);
        let node = Node::with_faults(
            dirs,
            faults(move |_, path| {
                if path.ends_with("dir0/.kafka_cleanshutdown") && fails.load(Ordering::SeqCst) {
                    return Err(nix::errno::Errno::EIO.into());
                }
                Ok(())
            }),
        );
        (node, is_broken)
    }

    #[test]
    fn an_unfinished_move_creates_no_empty_log_while_the_old_directory_is_offline() {
        let (node, is_broken) = node_with_fragile_dir(2);
        let dirs = node.start();
        let [old_dir, new_dir] = [0, 1].map(|n| dirs.dirs()[n].id());
        let partition = TopicPartition::new("t", 0);
        let create = |dirs: &LogDirs, dir| {
            dirs.create_log(&partition, TOPIC_ID, Some(dir), Arc::default(), 0)
        };
        let log = create(&dirs, old_dir).unwrap();
        dirs.create_future(&log, new_dir, 0).unwrap();
        drop((log, dirs));

        is_broken.store(true, Ordering::SeqCst);
        for _ in 0..2 {
            let dirs = node.start_available();
            let created = create(&dirs, new_dir);
            assert!(matches!(created, Err(StorageError::Offline(_))));
            dirs.deferred_io().run_unlinks(dirs.dirs()[1].disk(), 0);
        }
    }

    #[test]
    fn the_copy_of_a_stray_log_is_deleted_although_another_directory_is_offline() {
        let (node, is_broken) = node_with_fragile_dir(3);
        let dirs = node.start();
        let [old_dir, new_dir] = [1, 2].map(|n| dirs.dirs()[n].id());
        let partition = TopicPartition::new("t", 0);
        let deleted_topic = Uuid::from_u128(99);
        let log = dirs
            .create_log(&partition, deleted_topic, Some(old_dir), Arc::default(), 0)
            .unwrap();
        let copy = dirs.create_future(&log, new_dir, 0).unwrap().path();
        drop((log, dirs));

        is_broken.store(true, Ordering::SeqCst);
        let dirs = node.start_available();
        dirs.deferred_io().run_unlinks(dirs.dirs()[2].disk(), 0);

        assert!(dirs.dirs()[0].is_offline());
        assert!(!copy.exists());
    }

    /// Simulates a crash after each step of a move.
    #[test]
    fn a_crash_leaves_the_old_log_or_the_new_one() {
        let partition = TopicPartition::new("t", 0);
        for (is_whole, is_discarded, in_new_dir) in [
            (false, false, Some(false)),
            (true, false, Some(false)),
            (true, true, Some(true)),
            (false, true, None),
        ] {
            let node = Node::new(2);
            let dirs = node.start();
            let ids: Vec<_> = dirs.dirs().iter().map(|dir| dir.id()).collect();
            let log = dirs
                .create_log(&partition, TOPIC_ID, Some(ids[0]), Arc::default(), 0)
                .unwrap();
            let future = dirs.create_future(&log, ids[1], 0).unwrap();

            if is_whole {
                std::fs::write(future.path().join(COMPLETE_MARKER), b"whole").unwrap();
            }
            if is_discarded {
                dirs.discard(&log, 0).unwrap();
            }

            drop((log, future, dirs));

            let found = node
                .start()
                .get(&partition)
                .map(|log| log.dir_id() == ids[1]);
            assert_eq!(found, in_new_dir, "{is_whole} {is_discarded}");
            if in_new_dir == Some(true) {
                assert!(crate::tests::files(&node.paths[1], "-future").is_empty());
                assert!(!node.paths[1].join("t-0").join(COMPLETE_MARKER).exists());
            }
        }
    }
}
