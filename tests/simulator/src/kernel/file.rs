//! The content of a file, in the page cache and on the disk.

use fastrand::Rng;
use memmap2::MmapMut;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
struct Content {
    /// The rest of the file consists of zeros.
    written: Vec<u8>,
    len: usize,
}

impl Content {
    fn read(&self, position: usize, buffer: &mut [u8]) -> usize {
        let len = buffer.len().min(self.len.saturating_sub(position));
        let written = self.written.get(position..).unwrap_or_default();
        let (front, zeros) = buffer[..len].split_at_mut(len.min(written.len()));
        front.copy_from_slice(&written[..front.len()]);
        zeros.fill(0);
        len
    }
}

#[derive(Default)]
pub struct File {
    current: Content,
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
        let (content, end) = (&mut self.current, position + bytes.len());
        content.written.resize(content.written.len().max(end), 0);
        content.written[position..end].copy_from_slice(bytes);
        content.len = content.len.max(end);
        for map in &mut self.maps {
            let range = position.min(map.len())..end.min(map.len());
            content.read(position, &mut map[range]);
        }
    }

    pub fn set_len(&mut self, len: usize) {
        self.bad_sector.take_if(|position| *position >= len);
        self.mark_dirty(len);
        for map in &mut self.maps {
            let end = self.current.written.len().min(map.len());
            map[len.min(end)..end].fill(0);
        }
        self.current.written.truncate(len);
        self.current.len = len;
    }

    fn mark_dirty(&mut self, position: usize) {
        self.dirty_from = Some(position.min(self.dirty_from.unwrap_or(self.current.written.len())));
    }

    /// Returns the position of the first written byte that a power loss can change.
    pub fn first_unsynced_byte(&self) -> Option<usize> {
        (self.dirty_from?..self.written().len())
            .find(|at| self.synced.written.get(*at) != self.written().get(*at))
    }

    pub fn sync(&mut self) {
        if let Some(from) = self.dirty_from.take() {
            self.synced.written.truncate(from);
            self.synced.written.extend(&self.current.written[from..]);
            self.synced.len = self.current.len;
        }
    }

    /// Keeps all, none or some of the unsynced sectors, with any length between the synced and the
    /// current one.
    pub(super) fn lose_power(&mut self, random: &mut Rng) {
        self.is_cached = false;
        let Some(from) = self.dirty_from else { return };
        let (old, new) = (self.synced.len, self.current.len);
        let len = match random.u8(..3) {
            0 if old < new => random.usize(old..=new),
            1 => new,
            _ => old,
        };
        let kept_percent = [0, 50, 90, 100, 100][random.usize(..5)];
        let mut written = self.synced.written.clone();
        written.resize(len.min(written.len().max(self.current.written.len())), 0);
        for (index, sector) in written
            .chunks_mut(SECTOR_BYTES)
            .enumerate()
            .skip(from / SECTOR_BYTES)
        {
            if random.u8(..100) < kept_percent {
                self.current.read(index * SECTOR_BYTES, sector);
            }
        }
        self.current = Content { written, len };
        self.sync();
    }
}
