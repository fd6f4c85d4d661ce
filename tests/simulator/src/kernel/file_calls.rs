//! System calls for files, with their delays, errors and crash points.
//!
//! The methods of the kernel take effect at once. A caller that needs the disk wraps them in
//! [`file_call`], which adds the faults.
//!
//! A volume is a simulated disk with its file system. A fault can give a process a pending crash.
//! The process then ends at its next crash point, which is a randomly chosen file call.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use memmap2::MmapMut;
use nix::errno::Errno;
use nix::libc::{O_ACCMODE, O_APPEND, O_CREAT, O_DIRECTORY, O_EXCL, O_RDONLY, O_TRUNC};

use super::volume::{Entry, InodeId, ROOT_INODE};
use super::{
    Fd, Kernel, Object, ProcessId, Result, SCENARIO, VolumeId, Wait, block, preempt, sleep, with,
};

/// The directory in which the volumes are mounted. No other path exists, except for `/dev/null` and
/// the boot id.
pub const ROOT: &str = "/sim";

pub struct OpenFile {
    pub(super) volume: VolumeId,
    pub(super) inode: InodeId,
    /// The path with which the file was opened.
    path: String,
    flags: i32,
    pub position: usize,
}

/// A path relative to an inode. An empty path stands for that inode.
pub struct Location<'a> {
    volume: VolumeId,
    start: InodeId,
    path: &'a str,
    /// The path for log lines and signatures.
    label: String,
}

/// The result of `stat`.
pub struct Status {
    pub volume: VolumeId,
    pub inode: InodeId,
    pub is_directory: bool,
    pub is_cached: bool,
    pub len: usize,
    pub written_bytes: usize,
    pub links: usize,
    pub created: Duration,
    pub modified: Duration,
}

/// The kinds of calls that need the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileCall {
    Read,
    Create,
    Write,
    Truncate,
    Sync,
    Rename,
    Remove,
}

/// Runs `action` like a call that needs the disk: it may wait, fail, or never return because the
/// process crashes.
pub fn file_call<T>(
    call: FileCall,
    location: &Location<'_>,
    action: impl FnOnce(&mut Kernel) -> Result<T>,
) -> Result<T> {
    let action = |kernel: &mut Kernel| {
        let result = action(kernel);
        (kernel.tap.files_changed)(kernel);
        result
    };

    // The scenario is the test code, which inspects and damages files. Faults do not apply to it.
    if with(|kernel| kernel.caller_id() == SCENARIO) {
        return with(action);
    }

    let volume = location.volume;
    while with(|kernel| kernel.volumes[volume].faults.hangs) {
        block(Wait::Volume(volume), None);
    }

    // The call takes effect either before or after its delay, so a crash during the delay may or
    // may not leave the change behind.
    let (delay, acts_first) = with(|kernel| {
        let delay = kernel.choose_delay(call, volume);
        (delay, kernel.random.bool())
    });
    if !acts_first {
        wait(delay);
    }

    tracing::trace!(
        volume = volume_name(volume),
        path = location.label,
        "{call:?}"
    );
    crash_if_due(call, location);
    let result = with(|kernel| {
        let fails = kernel.random.u8(..100) < kernel.volumes[volume].faults.error_percent;
        if !fails {
            return action(kernel);
        }

        let caller = kernel.caller_id();
        let process = &mut kernel.processes[caller];
        process.has_had_disk_error |= process.volumes.contains(&volume);

        if call == FileCall::Sync {
            kernel.fail_sync(location);
        }
        Err(Errno::EIO)
    });

    // A failed call takes its time too.
    if acts_first {
        wait(delay);
    } else if with(|kernel| kernel.caller().is_paused()) {
        preempt();
    }
    result
}

fn wait(delay: Duration) {
    if delay.is_zero() {
        preempt()
    } else {
        sleep(delay)
    }
}

fn volume_name(volume: VolumeId) -> String {
    with(|kernel| kernel.volumes[volume].name.clone())
}

/// Ends the calling process, and never returns, if it has a pending crash and this call is a crash
/// point.
///
/// Nearly all calls are appends, so a uniform choice of crash points would hardly ever interrupt a
/// rare step, such as the renames at the end of a compaction. A step is therefore identified by a
/// pair of consecutive calls, and its n-th occurrence is a crash point with a probability of
/// 1 / (4 n). A rename or a removal is a step of a change of several files, which the next start
/// has to complete or undo, so its probability is 1 / n.
fn crash_if_due(call: FileCall, location: &Location<'_>) {
    let crash = with(|kernel| {
        let occurrences = kernel.count_call_pair(call, location);
        let rarity = match call {
            FileCall::Rename | FileCall::Remove => 1,
            _ => 4,
        };
        let is_crash_point = kernel.random.u32(..rarity * occurrences) == 0;
        if is_crash_point {
            kernel.caller().pending_crash
        } else {
            None
        }
    });
    let Some(crash) = crash else { return };

    tracing::info!(
        volume = volume_name(location.volume),
        path = location.label,
        "{crash:?} before {call:?}"
    );
    with(|kernel| kernel.crash(kernel.caller_id(), crash));
    // The process has ended, so the scheduler never resumes this thread.
    block(Wait::Time, None);
}

/// Returns a hash of the kind of a call and of the extensions of its file. For example, all syncs
/// of `.index` files have the same signature, in any partition and segment.
fn signature(call: FileCall, location: &Location<'_>) -> u64 {
    let name = location.label.rsplit('/').next().unwrap_or_default();
    // Other parts, such as numbers and unique ids, would give each file its own signature.
    let extensions = name
        .split('.')
        .skip(1)
        .filter(|part| part.bytes().all(|byte| byte.is_ascii_lowercase()));

    let mut hasher = DefaultHasher::new();
    call.hash(&mut hasher);
    for extension in extensions {
        extension.hash(&mut hasher);
    }
    hasher.finish()
}

impl Kernel {
    /// Returns the time that a call takes. Without a fault, only syncs and reads take any.
    fn choose_delay(&mut self, call: FileCall, volume: VolumeId) -> Duration {
        let usual_max = match call {
            FileCall::Sync | FileCall::Read => self.hardware.sync_max,
            _ => Duration::ZERO,
        };
        self.up_to(usual_max + self.volumes[volume].faults.delay_max)
    }

    /// Counts the pair of `signature`s of the thread's previous call and this one, and returns how
    /// often it has occurred.
    fn count_call_pair(&mut self, call: FileCall, location: &Location<'_>) -> u32 {
        let current = signature(call, location);
        let previous = std::mem::replace(&mut self.thread().last_file_call, current);

        let count = self.file_calls.entry((previous, current)).or_default();
        *count += 1;
        *count
    }

    /// Locates an absolute path, or one that is relative to a descriptor.
    pub fn locate<'a>(&mut self, fd: Fd, path: &'a str) -> Result<Location<'a>> {
        if path.starts_with('/') {
            return self.locate_absolute(path);
        }

        let file = self.file(fd).map_err(|_| Errno::ENOENT)?;
        let label = if path.is_empty() {
            file.path.clone()
        } else {
            format!("{}/{path}", file.path)
        };
        Ok(Location {
            volume: file.volume,
            start: file.inode,
            path,
            label,
        })
    }

    /// Locates a path of the form `/sim/VOLUME/REST`.
    fn locate_absolute<'a>(&self, path: &'a str) -> Result<Location<'a>> {
        let below_root = path
            .strip_prefix(ROOT)
            .ok_or(Errno::ENOENT)?
            .trim_matches('/');
        let (name, rest) = below_root.split_once('/').unwrap_or((below_root, ""));
        let volume = self
            .volumes
            .iter()
            .position(|volume| volume.name == name)
            .ok_or(Errno::ENOENT)?;

        Ok(Location {
            volume,
            start: ROOT_INODE,
            path: rest,
            label: rest.to_owned(),
        })
    }

    pub fn file(&mut self, fd: Fd) -> Result<&mut OpenFile> {
        match self.object(fd)? {
            Object::File(file) => Ok(file),
            _ => Err(Errno::EINVAL),
        }
    }

    fn find(&self, location: &Location<'_>) -> Result<InodeId> {
        self.volumes[location.volume].find(location.start, location.path)
    }

    /// Returns the parent directory and the name of a location, which need not exist.
    fn entry(&self, location: &Location<'_>) -> Result<Entry> {
        let (parent, name) = location
            .path
            .rsplit_once('/')
            .unwrap_or(("", location.path));
        let parent = self.volumes[location.volume].find(location.start, parent)?;

        // The location is the root of a volume or an open directory itself, and so has no name to
        // change.
        if name.is_empty() {
            Err(Errno::EBUSY)
        } else {
            Ok((parent, name.to_owned()))
        }
    }

    /// Returns the entry for a name that does not exist yet.
    fn new_entry(&self, location: &Location<'_>) -> Result<Entry> {
        match self.find(location) {
            Ok(_) => Err(Errno::EEXIST),
            Err(Errno::ENOENT) => self.entry(location),
            Err(errno) => Err(errno),
        }
    }

    pub fn status(&self, location: &Location<'_>) -> Result<Status> {
        let id = self.find(location)?;
        let inode = self.volumes[location.volume].inode(id);
        Ok(Status {
            volume: location.volume,
            inode: id,
            is_directory: inode.is_directory,
            is_cached: inode.file.is_cached,
            len: inode.file.len(),
            written_bytes: inode.file.written().len(),
            links: inode.links,
            created: inode.created,
            modified: inode.modified,
        })
    }

    pub fn create(&mut self, location: &Location<'_>, is_directory: bool) -> Result<InodeId> {
        let entry = self.new_entry(location)?;
        let now = self.wall_clock();
        self.volumes[location.volume].create(entry, is_directory, now)
    }

    pub fn open(&mut self, location: &Location<'_>, flags: i32) -> Result<Fd> {
        self.check_descriptor_limit()?;

        // With O_EXCL, `create` fails for an existing file.
        let may_create = flags & O_CREAT != 0;
        let is_exclusive = flags & O_EXCL != 0;
        if may_create && (is_exclusive || self.find(location).is_err()) {
            let is_directory = false;
            self.create(location, is_directory)?;
        }

        let Status {
            volume,
            inode,
            is_directory,
            ..
        } = self.status(location)?;
        if is_directory && flags & O_ACCMODE != O_RDONLY {
            return Err(Errno::EISDIR);
        }
        if !is_directory && flags & O_DIRECTORY != 0 {
            return Err(Errno::ENOTDIR);
        }

        if flags & O_TRUNC != 0 {
            self.set_len(location, 0)?;
        }

        self.volumes[volume].open(inode);
        self.add_descriptor(Object::File(OpenFile {
            volume,
            inode,
            path: location.label.clone(),
            flags,
            position: 0,
        }))
    }

    /// Returns the names in a directory in a random order, and whether each is a directory.
    pub fn list(&mut self, fd: Fd) -> Result<Vec<(String, bool)>> {
        let &mut OpenFile { volume, inode, .. } = self.file(fd)?;
        let volume = &self.volumes[volume];
        let mut names: Vec<_> = volume
            .inode(inode)
            .entries
            .iter()
            .map(|(name, id)| (name.clone(), volume.inode(*id).is_directory))
            .collect();

        self.random.shuffle(&mut names);
        Ok(names)
    }

    /// Reads at `position`, or else at the position of the descriptor.
    pub fn read(&mut self, fd: Fd, position: Option<usize>, buffer: &mut [u8]) -> Result<usize> {
        let file = self.file(fd)?;
        let (volume_id, inode_id) = (file.volume, file.inode);
        let start = position.unwrap_or(file.position);

        let len = self.volumes[volume_id].update(inode_id, |inode| {
            inode.file.is_cached = true;
            if inode.is_directory {
                return Err(Errno::EISDIR);
            }

            // A read stops before a bad sector, and fails only if it starts there.
            let readable = match inode.file.bad_sector {
                Some(bad) if bad == start => return Err(Errno::EIO),
                Some(bad) if bad > start => buffer.len().min(bad - start),
                _ => buffer.len(),
            };
            Ok(inode.file.read(start, &mut buffer[..readable]))
        })?;

        if position.is_none() {
            self.file(fd)?.position += len;
        }
        Ok(len)
    }

    /// Writes at `position`, or else at the position of the descriptor. On a full volume, it writes
    /// the part that fits.
    pub fn write(&mut self, fd: Fd, position: Option<usize>, bytes: &[u8]) -> Result<usize> {
        let &mut OpenFile {
            volume: volume_id,
            inode: inode_id,
            position: descriptor_position,
            flags,
            ..
        } = self.file(fd)?;
        if flags & O_ACCMODE == O_RDONLY {
            return Err(Errno::EBADF);
        }
        if bytes.is_empty() {
            return Ok(0);
        }

        let now = self.wall_clock();
        let volume = &mut self.volumes[volume_id];
        let is_append = flags & O_APPEND != 0;
        let start = if is_append {
            volume.inode(inode_id).file.len()
        } else {
            position.unwrap_or(descriptor_position)
        };

        // The file can fill the blocks that it already has, and all free ones.
        let end_max = volume.inode(inode_id).allocated_bytes() + volume.free_bytes();
        let len = bytes.len().min(end_max.saturating_sub(start));
        if len == 0 {
            return Err(Errno::ENOSPC);
        }

        volume.update(inode_id, |inode| {
            inode.file.write(start, &bytes[..len]);
            inode.modified = now;
        });
        self.trace.write(bytes);

        if position.is_none() {
            self.file(fd)?.position = start + len;
        }
        Ok(len)
    }

    pub fn set_len(&mut self, location: &Location<'_>, len: usize) -> Result<()> {
        let id = self.find(location)?;
        self.volumes[location.volume].update(id, |inode| inode.file.set_len(len));
        self.set_modified(location, self.wall_clock())
    }

    /// Extends a file to `len` bytes if there is space.
    pub fn allocate(&mut self, location: &Location<'_>, len: usize) -> Result<()> {
        let added_bytes = len.saturating_sub(self.status(location)?.len);
        if added_bytes == 0 {
            return Ok(());
        }
        if added_bytes > self.volumes[location.volume].free_bytes() {
            return Err(Errno::ENOSPC);
        }

        self.set_len(location, len)
    }

    pub fn set_modified(&mut self, location: &Location<'_>, time: Duration) -> Result<()> {
        let id = self.find(location)?;
        self.volumes[location.volume].update(id, |inode| inode.modified = time);
        Ok(())
    }

    /// Makes a byte of a file unreadable.
    pub fn break_sector(&mut self, path: &str, position: usize) -> Result<()> {
        let location = self.locate_absolute(path)?;
        let id = self.find(&location)?;
        self.volumes[location.volume].update(id, |inode| inode.file.bad_sector = Some(position));
        Ok(())
    }

    pub fn sync(&mut self, location: &Location<'_>) -> Result<()> {
        let id = self.find(location)?;
        self.volumes[location.volume].sync(id);
        Ok(())
    }

    fn fail_sync(&mut self, location: &Location<'_>) {
        if let Ok(id) = self.find(location) {
            self.volumes[location.volume].update(id, |inode| inode.file.fail_sync());
        }
    }

    pub fn sync_volume(&mut self, location: &Location<'_>) -> Result<()> {
        self.find(location)?;
        self.volumes[location.volume].sync_all();
        Ok(())
    }

    /// Checks that a location is a file or an empty directory, as the caller expects.
    fn check_removal(&self, location: &Location<'_>, is_directory: bool) -> Result<()> {
        let id = self.find(location)?;
        let inode = self.volumes[location.volume].inode(id);
        match (is_directory, inode.is_directory) {
            (false, true) => Err(Errno::EISDIR),
            (true, false) => Err(Errno::ENOTDIR),
            _ if inode.entries.is_empty() => Ok(()),
            _ => Err(Errno::ENOTEMPTY),
        }
    }

    pub fn remove(&mut self, location: &Location<'_>, is_directory: bool) -> Result<()> {
        if let Err(errno) = self.check_removal(location, is_directory) {
            // A volume also serves as the object store of tiered storage. A new leader may try to
            // delete an object that the former leader is still uploading, and the object then
            // remains. The path is recorded, so that `checks::leaks` can ignore this known leak.
            if errno == Errno::ENOENT {
                let path = format!("/{}", location.label);
                self.volumes[location.volume].failed_removals.insert(path);
            }
            return Err(errno);
        }

        let entry = self.entry(location)?;
        let now = self.wall_clock();
        self.volumes[location.volume].apply(vec![(entry, None)], now);
        Ok(())
    }

    pub fn rename(&mut self, from: &Location<'_>, to: &Location<'_>) -> Result<()> {
        let source = self.status(from)?;
        if from.volume != to.volume {
            return Err(Errno::EXDEV);
        }

        if let Ok(target) = self.find(to) {
            // As in POSIX, a rename between two links of the same file does nothing.
            if target == source.inode {
                return Ok(());
            }
            self.check_removal(to, source.is_directory)?;
        }

        let change = vec![
            (self.entry(to)?, Some(source.inode)),
            (self.entry(from)?, None),
        ];
        let now = self.wall_clock();
        self.volumes[to.volume].apply(change, now);
        Ok(())
    }

    pub fn link(&mut self, from: &Location<'_>, to: &Location<'_>) -> Result<()> {
        if from.volume != to.volume {
            return Err(Errno::EXDEV);
        }

        let change = vec![(self.new_entry(to)?, Some(self.find(from)?))];
        let now = self.wall_clock();
        self.volumes[to.volume].apply(change, now);
        Ok(())
    }

    /// Maps the first `len` bytes of a file for reading. The map keeps the file open.
    pub fn map(&mut self, fd: Fd, len: usize) -> Result<*mut u8> {
        let &mut OpenFile { volume, inode, .. } = self.file(fd)?;
        let mut map = MmapMut::map_anon(len).map_err(|_| Errno::ENOMEM)?;
        let address = map.as_mut_ptr();

        self.volumes[volume].update(inode, |inode| {
            // The rest of the new map already consists of zeros.
            let written_len = len.min(inode.file.written().len());
            inode.file.read(0, &mut map[..written_len]);
            inode.file.maps.push(map);
        });

        self.maps.insert(address.addr(), fd);
        self.duplicate(fd)?;
        Ok(address)
    }

    pub fn mapped_file(&self, address: usize) -> Option<Fd> {
        self.maps.get(&address).copied()
    }

    pub fn unmap(&mut self, address: usize) -> Result<()> {
        let fd = self.maps.remove(&address).ok_or(Errno::EINVAL)?;
        let &mut OpenFile { volume, inode, .. } = self.file(fd)?;

        self.volumes[volume].update(inode, |inode| {
            inode.file.maps.retain(|map| map.as_ptr().addr() != address)
        });
        self.close(fd)
    }

    /// Returns the deleted files whose space a process keeps allocated.
    pub fn deleted_open_files(&self, process: ProcessId) -> Vec<String> {
        self.objects(process)
            .filter_map(|(_, object)| match object {
                Object::File(file) => Some(file),
                _ => None,
            })
            .filter(|file| self.volumes[file.volume].inode(file.inode).links == 0)
            .map(|file| file.path.clone())
            .collect()
    }
}
