//! The content of a file, in the page cache and on the disk.
//!
//! The simulated file keeps both versions in memory, so that a power loss can drop any part of the
//! unsynced changes.

use fastrand::Rng;
use memmap2::MmapMut;

/// The unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
struct Content {
    /// The rest of the file consists of zeros.
    written: Vec<u8>,
    len: usize,
}

impl Content {
    /// Fills `buffer` up to the end of the file, and returns the number of bytes.
    fn read(&self, position: usize, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.len.saturating_sub(position));
        let written = self.written.get(position..).unwrap_or_default();

        // The requested range may begin in the written bytes and continue in the implicit zeros.
        let (front, zeros) = buffer[..len].split_at_mut(len.min(written.len()));
        front.copy_from_slice(&written[..front.len()]);
        zeros.fill(0);
        len
    }
}

/// A regular file. Reads and writes use the page cache, and only a sync changes the disk for
/// certain.
#[derive(Default)]
pub struct File {
    /// The content in the page cache.
    current: Content,
    /// The content on the disk.
    synced: Content,
    /// Both contents are equal up to this position. `None` if nothing has changed since the last
    /// sync.
    dirty_from: Option<usize>,

    /// Whether a read needs no disk access.
    pub is_cached: bool,
    /// Position of a byte that cannot be read.
    pub bad_sector: Option<usize>,
    /// Read-only maps from the start of the file. Each is a copy that receives all writes.
    pub(super) maps: Vec<MmapMut>,
}

impl Clone for File {
    fn clone(&self) -> Self {
        Self {
            current: self.current.clone(),
            synced: self.synced.clone(),
            maps: Vec::new(),
            ..*self
        }
    }
}

impl File {
    pub fn len(&self) -> usize {
        self.current.len
    }

    /// Returns the content without the zeros at its end that were never written.
    pub fn written(&self) -> &[u8] {
        &self.current.written
    }

    pub fn read(&self, position: usize, buffer: &mut [u8]) -> usize {
        self.current.read(position, buffer)
    }

    pub fn write(&mut self, position: usize, bytes: &[u8]) {
        self.mark_dirty(position);

        let content = &mut self.current;
        let end = position + bytes.len();
        content.written.resize(content.written.len().max(end), 0);
        content.written[position..end].copy_from_slice(bytes);
        content.len = content.len.max(end);

        for map in &mut self.maps {
            // A map may be shorter than the file, and gets only the part of the write that it
            // covers.
            let range = position.min(map.len())..end.min(map.len());
            content.read(position, &mut map[range]);
        }
    }

    pub fn set_len(&mut self, len: usize) {
        // A truncation before the unreadable byte removes the damage.
        self.bad_sector.take_if(|position| *position >= len);
        self.mark_dirty(len);

        // The maps show zeros in place of the truncated bytes. The range is empty if the file
        // grows.
        for map in &mut self.maps {
            let end = self.current.written.len().min(map.len());
            map[len.min(end)..end].fill(0);
        }

        self.current.written.truncate(len);
        self.current.len = len;
    }

    fn mark_dirty(&mut self, position: usize) {
        // A change beyond the written bytes also affects the gap before it.
        let unchanged_len = self.dirty_from.unwrap_or(self.current.written.len());
        self.dirty_from = Some(position.min(unchanged_len));
    }

    /// Returns the position of the first written byte that a power loss can change.
    pub fn first_unsynced_byte(&self) -> Option<usize> {
        let mut dirty = self.dirty_from?..self.written().len();
        dirty.find(|position| self.synced.written.get(*position) != self.written().get(*position))
    }

    pub fn sync(&mut self) {
        if let Some(from) = self.dirty_from.take() {
            self.synced.written.truncate(from);
            self.synced.written.extend(&self.current.written[from..]);
            self.synced.len = self.current.len;
        }
    }

    /// Replaces the content with one that the disk may have after a power loss.
    ///
    /// The length and the data reach the disk independently. The file gets its synced length, its
    /// current length or, if it has grown, one in between. Each unsynced sector either has the new
    /// bytes, or keeps the synced ones, which are zeros beyond the synced length.
    pub(super) fn lose_power(&mut self, random: &mut Rng) {
        self.is_cached = false;
        let Some(from) = self.dirty_from else { return };

        let old_len = self.synced.len;
        let new_len = self.current.len;
        let len = match random.u8(..3) {
            0 if old_len < new_len => random.usize(old_len..=new_len),
            1 => new_len,
            _ => old_len,
        };

        // Start with the bytes on the disk, and make room for the new ones that fit into `len`.
        let mut written = self.synced.written.clone();
        let written_len = written.len().max(self.current.written.len());
        written.resize(written_len.min(len), 0);

        let kept_percent = [0, 50, 90, 100, 100][random.usize(..5)];
        let sectors = written.chunks_mut(SECTOR_BYTES).enumerate();
        for (index, sector) in sectors.skip(from / SECTOR_BYTES) {
            if random.u8(..100) < kept_percent {
                self.current.read(index * SECTOR_BYTES, sector);
            }
        }

        // The surviving content is now both in the page cache and on the disk.
        self.current = Content { written, len };
        self.sync();
    }
}
