//! A file system in memory that keeps only synced changes for certain when it loses power.
//!
//! A sync of a file covers its content, and a sync of a directory covers its entries. A rename is
//! atomic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use nix::errno::Errno;

use super::Result;
use super::file::File;

pub type VolumeId = usize;
pub type InodeId = u64;

pub const ROOT_INODE: InodeId = 1;
const BLOCK_BYTES: usize = 4096;
const CAPACITY_BYTES: usize = 100 << 30;
/// Number of new inodes after which the unreachable ones are dropped.
const COLLECTION_INTERVAL: u64 = 512;

#[derive(Clone, Default)]
pub struct Inode {
    pub is_directory: bool,
    pub file: File,
    pub entries: BTreeMap<String, InodeId>,
    synced_entries: BTreeMap<String, InodeId>,
    pub created: Duration,
    pub modified: Duration,
    pub links: usize,
    descriptors: usize,
}

impl Inode {
    pub fn allocated_bytes(&self) -> usize {
        match self.links + self.descriptors {
            0 => 0,
            _ if self.is_directory => BLOCK_BYTES,
            _ => self.file.len().next_multiple_of(BLOCK_BYTES),
        }
    }
}

/// A directory and a name in it.
pub type Entry = (InodeId, String);
/// An atomic change of directories: each entry gets an inode or is removed.
type Change = Vec<(Entry, Option<InodeId>)>;

/// The faults that a volume currently has.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Other programs have taken all space beyond this usage.
    pub limit_bytes: Option<usize>,
    /// Share of the calls that fail with EIO.
    pub error_percent: u8,
    /// Maximum additional time for each call that needs the disk.
    pub delay_max: Duration,
    pub hangs: bool,
}

#[derive(Clone)]
pub struct Volume {
    pub name: String,
    pub faults: Faults,
    pub used_bytes: usize,
    /// Increases whenever the volume loses its page cache.
    pub mount_id: u64,
    /// The paths whose removal has failed because they did not exist.
    pub failed_removals: BTreeSet<String>,
    has_ordered_journal: bool,
    inodes: BTreeMap<InodeId, Inode>,
    last_inode: InodeId,
    /// Unsynced changes, from the oldest to the newest.
    journal: Vec<Change>,
}

impl Volume {
    pub fn new(name: &str, has_ordered_journal: bool) -> Self {
        let root = Inode {
            is_directory: true,
            links: 1,
            ..Inode::default()
        };
        Self {
            name: name.to_owned(),
            faults: Faults::default(),
            used_bytes: BLOCK_BYTES,
            mount_id: 0,
            failed_removals: BTreeSet::new(),
            has_ordered_journal,
            inodes: [(ROOT_INODE, root)].into(),
            last_inode: ROOT_INODE,
            journal: Vec::new(),
        }
    }

    pub fn free_and_total_bytes(&self) -> (usize, usize) {
        let limit_bytes = self.faults.limit_bytes.unwrap_or(CAPACITY_BYTES);
        (
            limit_bytes.saturating_sub(self.used_bytes) / BLOCK_BYTES * BLOCK_BYTES,
            CAPACITY_BYTES,
        )
    }

    pub fn root(&self) -> &Inode {
        self.inode(ROOT_INODE)
    }

    pub fn inode(&self, id: InodeId) -> &Inode {
        &self.inodes[&id]
    }

    /// Changes an inode, and accounts for its space.
    pub fn update<T>(&mut self, id: InodeId, change: impl FnOnce(&mut Inode) -> T) -> T {
        let inode = self.inodes.entry(id).or_default();
        self.used_bytes -= inode.allocated_bytes();
        let result = change(inode);
        self.used_bytes += inode.allocated_bytes();
        result
    }

    pub(super) fn open(&mut self, id: InodeId) {
        self.update(id, |inode| inode.descriptors += 1);
    }

    pub(super) fn close(&mut self, id: InodeId) {
        self.update(id, |inode| {
            inode.descriptors -= 1;
            if inode.descriptors == 0 {
                inode.file.maps.clear();
            }
        });
    }

    /// Resolves a path that is relative to the directory `start`.
    pub fn find(&self, start: InodeId, path: &str) -> Result<InodeId> {
        let mut names = path.split('/').filter(|name| !["", "."].contains(name));
        names.try_fold(start, |parent, name| match self.inode(parent) {
            parent if parent.is_directory => parent.entries.get(name).copied().ok_or(Errno::ENOENT),
            _ => Err(Errno::ENOTDIR),
        })
    }

    /// Returns the paths of all files and directories, each directory before its entries.
    pub fn walk(&self) -> Vec<(String, InodeId)> {
        let (mut found, mut next) = (vec![(String::new(), ROOT_INODE)], 0);
        while let Some((path, id)) = found.get(next).cloned() {
            found.extend(
                self.inode(id)
                    .entries
                    .iter()
                    .map(|(name, id)| (format!("{path}/{name}"), *id)),
            );
            next += 1;
        }
        found
    }

    pub(super) fn create(
        &mut self,
        entry: Entry,
        is_directory: bool,
        now: Duration,
    ) -> Result<InodeId> {
        if is_directory && self.free_and_total_bytes().0 == 0 {
            return Err(Errno::ENOSPC);
        }
        self.last_inode += 1;
        let id = self.last_inode;
        if id.is_multiple_of(COLLECTION_INTERVAL) {
            self.collect_garbage();
        }
        let mut inode = Inode {
            is_directory,
            created: now,
            modified: now,
            ..Inode::default()
        };
        inode.file.is_cached = true;
        self.inodes.insert(id, inode);
        self.apply(vec![(entry, Some(id))], now);
        Ok(id)
    }

    pub(super) fn apply(&mut self, change: Change, now: Duration) {
        for ((directory, name), new) in &change {
            let old = self.update(*directory, |directory| {
                directory.modified = now;
                set(&mut directory.entries, name, *new)
            });
            new.inspect(|new| self.update(*new, |inode| inode.links += 1));
            old.inspect(|old| self.update(*old, |inode| inode.links -= 1));
        }
        self.journal.push(change);
    }

    pub(super) fn sync(&mut self, id: InodeId) {
        self.update(id, |inode| inode.file.sync());
        if self.has_ordered_journal {
            self.commit(|_, _| true);
        } else if self.inode(id).is_directory {
            self.commit(|_, change| change.iter().any(|((directory, _), _)| *directory == id));
        }
    }

    pub fn sync_all(&mut self) {
        self.inodes.values_mut().for_each(|inode| inode.file.sync());
        self.commit(|_, _| true);
    }

    /// Makes the selected changes durable, with all earlier changes of the same entries.
    fn commit(&mut self, mut is_selected: impl FnMut(usize, &Change) -> bool) {
        let mut committed: BTreeMap<Entry, Option<InodeId>> = BTreeMap::new();
        for (index, change) in std::mem::take(&mut self.journal)
            .into_iter()
            .enumerate()
            .rev()
        {
            if is_selected(index, &change)
                || change
                    .iter()
                    .any(|(entry, _)| committed.contains_key(entry))
            {
                for (entry, inode) in change {
                    committed.entry(entry).or_insert(inode);
                }
            } else {
                self.journal.push(change);
            }
        }
        self.journal.reverse();
        for ((directory, name), inode) in committed {
            self.update(directory, |directory| {
                set(&mut directory.synced_entries, &name, inode)
            });
        }
    }

    /// Drops a random part of the unsynced changes. No process may use the volume afterwards
    /// without opening its files again.
    pub fn lose_power(&mut self, random: &mut Rng) {
        let (kept, is_ordered) = (
            random.usize(..=self.journal.len()),
            self.has_ordered_journal || random.bool(),
        );
        self.commit(|index, _| {
            if is_ordered {
                index < kept
            } else {
                random.bool()
            }
        });
        self.journal.clear();
        self.mount_id += 1;
        for inode in self.inodes.values_mut() {
            inode.file.lose_power(random);
            inode.entries = inode.synced_entries.clone();
            (inode.links, inode.descriptors) = (0, 0);
        }
        self.used_bytes = 0;
        for (_, id) in self.walk() {
            self.update(id, |inode| inode.links += 1);
        }
    }

    /// Evicts all files from the page cache.
    pub fn drop_caches(&mut self) {
        self.inodes
            .values_mut()
            .for_each(|inode| inode.file.is_cached = false);
    }

    fn collect_garbage(&mut self) {
        let journaled = self
            .journal
            .iter()
            .flatten()
            .flat_map(|((directory, _), inode)| [Some(*directory), *inode]);
        let synced = self
            .inodes
            .values()
            .flat_map(|inode| inode.synced_entries.values().copied());
        let needed: BTreeSet<InodeId> = journaled.flatten().chain(synced).collect();
        self.inodes
            .retain(|id, inode| inode.links + inode.descriptors > 0 || needed.contains(id));
    }
}

fn set(
    entries: &mut BTreeMap<String, InodeId>,
    name: &str,
    inode: Option<InodeId>,
) -> Option<InodeId> {
    match inode {
        Some(inode) => entries.insert(name.to_owned(), inode),
        None => entries.remove(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all states in which a power loss can leave the volume.
    fn outcomes(volume: &Volume) -> Vec<String> {
        let outcome = |seed| {
            let mut volume = volume.clone();
            volume.lose_power(&mut Rng::with_seed(seed));
            let files = volume.walk().into_iter().skip(1);
            files
                .map(|(path, id)| format!("{path}{:?}", volume.inode(id).file.written()))
                .collect::<String>()
        };
        (0..1000)
            .map(outcome)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    fn create(volume: &mut Volume, name: &str) -> InodeId {
        volume
            .create((ROOT_INODE, name.to_owned()), false, Duration::ZERO)
            .unwrap()
    }

    #[test]
    fn content_and_names_need_separate_syncs() {
        let mut volume = Volume::new("", false);
        let file = create(&mut volume, "a");
        volume.update(file, |inode| inode.file.write(0, &[7]));
        assert_eq!(outcomes(&volume), ["", "/a[0]", "/a[7]", "/a[]"]);
        volume.sync(file);
        assert_eq!(outcomes(&volume), ["", "/a[7]"]);
        volume.sync(ROOT_INODE);
        assert_eq!(outcomes(&volume), ["/a[7]"]);
        let entry = |name: &str| (ROOT_INODE, name.to_owned());
        volume.apply(
            vec![(entry("a"), None), (entry("b"), Some(file))],
            Duration::ZERO,
        );
        volume.update(file, |inode| inode.file.set_len(0));
        assert_eq!(outcomes(&volume), ["/a[7]", "/a[]", "/b[7]", "/b[]"]);
    }

    #[test]
    fn only_an_ordered_journal_keeps_the_order_of_changes() {
        for is_ordered in [false, true] {
            let mut volume = Volume::new("", is_ordered);
            create(&mut volume, "a");
            create(&mut volume, "b");
            assert_eq!(outcomes(&volume).contains(&"/b[]".to_owned()), !is_ordered);
        }
    }
}
