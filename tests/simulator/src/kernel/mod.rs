//! Simulated operating system: one clock, one source of randomness, processes, a network and
//! volumes.
//!
//! Threads are real, but only one of them runs at a time. It runs until its next system call, where
//! the seed decides which thread continues. If all threads wait, the clock advances to the next
//! event. This module knows nothing about Kafka.
//!
//! A volume is a disk with its file system. The seed is the number from which all random choices
//! derive. The scenario is the test code, which runs as the first process and injects the faults.
//!
//! All state is in one [`Kernel`], which [`with`] provides. Its methods are spread over the
//! modules:
//!
//! - `scheduler`: threads, waits and the queue of events.
//! - `descriptors`: the table of file descriptors, and epoll.
//! - `file_calls`: system calls for files, on a `volume` with the content of each `file`.
//! - `network`: system calls for sockets, and the packets of each `connection`.

mod connection;
mod descriptors;
mod file;
mod file_calls;
mod network;
mod scheduler;
mod volume;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::net::Ipv4Addr;
use std::time::Duration;

use nix::errno::Errno;

pub use self::connection::Endpoints;
pub use self::descriptors::{FIRST_FD, Fd, Object, Registration};
pub use self::file::{File, SECTOR_BYTES};
pub use self::file_calls::{FileCall, Location, ROOT, Status, file_call};
pub use self::network::{Effect, Rule};
pub use self::scheduler::{
    ThreadId, Wait, block, boot, detach, enter, is_simulated, preempt, sleep, spawn, with,
};
pub use self::volume::{
    Changes, Faults, Inode, InodeId, ROOT_INODE, VOLUME_CAPACITY_BYTES, Volume, VolumeId,
};

pub type Result<T> = std::result::Result<T, Errno>;
pub type ProcessId = usize;

/// The process of the scenario and its clients. Faults of volumes do not apply to it.
pub const SCENARIO: ProcessId = 0;
/// Wall-clock time at the start of a simulation: 1 January 2030.
const EPOCH: Duration = Duration::from_secs(1_893_456_000);

/// Properties of the simulated machines.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hardware {
    pub cores: usize,
    /// One in this number of system calls lets other threads run.
    pub preemption_interval: u32,
    /// Maximum time of a sync, and of a read that needs the disk.
    pub sync_max: Duration,
    /// Maximum time that a packet travels.
    pub latency_max: Duration,
    pub socket_buffer_bytes: usize,
    /// Whether each sync makes all earlier changes of directories durable, as in ext4.
    pub has_ordered_journal: bool,
}

/// Functions that see all traffic and all changes of files at the moment when they occur. They run
/// inside the kernel, so they take no simulated time. They may inject faults.
#[derive(Clone, Copy)]
pub struct Tap {
    /// The calling process has written bytes to its end of a connection. They have not left its
    /// machine yet.
    pub sent: fn(&mut Kernel, Endpoints, &[u8]),
    /// The calling process has read this number of bytes from its end of a connection.
    pub received: fn(&mut Kernel, Endpoints, usize),
    /// A file call of the calling process has taken effect, or a machine has lost power.
    /// [`Volume::changes`] has the details.
    pub files_changed: fn(&mut Kernel),
}

impl Default for Tap {
    fn default() -> Self {
        Self {
            sent: |_, _, _| (),
            received: |_, _, _| (),
            files_changed: |_| (),
        }
    }
}

/// The way in which a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The kernel closes the connections, and the page cache survives.
    Kill,
    /// The machine stops responding, and its volumes lose unsynced changes.
    PowerLoss,
}

/// One run of a node, from its start to its end, or the scenario.
pub struct Process {
    pub name: String,
    pub address: Ipv4Addr,
    pub volumes: Vec<VolumeId>,

    /// The difference between its wall clock and the correct time.
    pub clock_offset_ms: i64,
    /// Ends the process at one of its next file calls.
    pub pending_crash: Option<Crash>,
    pub is_out_of_descriptors: bool,

    /// Whether it has run out of space or descriptors in the middle of a truncation, which takes
    /// the log directory offline.
    pub needs_restart: bool,
    /// Whether a fault has made a call on one of its own volumes fail with EIO.
    pub has_had_disk_error: bool,
    /// The paths of the log directories that it has taken offline.
    pub offline_dirs: Vec<String>,
    pub has_ended: bool,
    /// Number of times that one of its threads was scheduled.
    pub steps: u64,
    /// The threads that could run, while the process is paused.
    suspended: Option<Vec<ThreadId>>,
}

impl Process {
    pub fn new(name: &str, address: Ipv4Addr, volumes: Vec<VolumeId>) -> Self {
        Self {
            name: name.to_owned(),
            address,
            volumes,
            clock_offset_ms: 0,
            pending_crash: None,
            needs_restart: false,
            has_had_disk_error: false,
            offline_dirs: Vec::new(),
            is_out_of_descriptors: false,
            has_ended: false,
            steps: 0,
            suspended: None,
        }
    }

    pub fn is_paused(&self) -> bool {
        self.suspended.is_some()
    }

    fn has_fault(&self) -> bool {
        self.is_paused() || self.is_out_of_descriptors || self.clock_offset_ms != 0
    }
}

/// The state of all machines. It must not contain a `HashMap`, whose order the seed does not
/// determine.
#[derive(Default)]
pub struct Kernel {
    pub hardware: Hardware,
    /// Time since the start of the simulation.
    pub now: Duration,
    /// A function that ends the simulation at a time.
    pub alarm: Option<(Duration, fn() -> !)>,

    /// Number of scheduling decisions, to which the real CPU time is roughly proportional.
    pub steps: u64,
    pub random: fastrand::Rng,

    pub processes: Vec<Process>,
    pub volumes: Vec<Volume>,
    pub network: network::Network,
    pub tap: Tap,

    /// The time until which past faults have direct effects, apart from those of the network.
    faults_end: Duration,
    scheduler: scheduler::Scheduler,
    descriptors: descriptors::Descriptors,
    /// The mapped files by the address of the map.
    maps: BTreeMap<usize, Fd>,
    /// How often each pair of consecutive file calls of a thread has occurred, so that crashes can
    /// prefer rare pairs. Each number in the key is a hash of the kind of a call and of its file
    /// extension.
    file_calls: BTreeMap<(u64, u64), u32>,
    trace: DefaultHasher,
}

impl Kernel {
    /// Returns the process of the calling thread.
    pub fn caller(&self) -> &Process {
        &self.processes[self.caller_id()]
    }

    /// Returns the time since 1970 on the clock of the calling process.
    pub fn wall_clock(&self) -> Duration {
        self.wall_clock_of(self.caller_id())
    }

    /// Returns the time since 1970 on the clock of a process.
    pub fn wall_clock_of(&self, process: ProcessId) -> Duration {
        let offset_ms = self.processes[process].clock_offset_ms;
        let offset = Duration::from_millis(offset_ms.unsigned_abs());
        if offset_ms < 0 {
            EPOCH + self.now - offset
        } else {
            EPOCH + self.now + offset
        }
    }

    /// Returns a hash of all scheduling decisions, packets and writes so far.
    pub fn trace(&self) -> u64 {
        self.trace.finish()
    }

    /// Returns whether a fault of a process, a volume or the network is in effect.
    pub fn has_faults(&self) -> bool {
        self.has_faults_of_nodes() || self.volumes.iter().any(Volume::has_faults)
    }

    /// Like [`Self::has_faults`], but ignores the volumes that no running process owns.
    pub fn has_faults_of_nodes(&self) -> bool {
        let is_faulty = |process: &Process| {
            process.has_fault()
                || process
                    .volumes
                    .iter()
                    .any(|id| self.volumes[*id].has_faults())
        };
        let mut running = self.processes.iter().filter(|process| !process.has_ended);
        running.any(is_faulty) || !self.network.rules.is_empty()
    }

    /// Records that a fault has occurred or ended, and has effects for a further `aftermath`.
    pub fn record_fault(&mut self, aftermath: Duration) {
        self.faults_end = self.faults_end.max(self.now + aftermath);
    }

    /// Returns the time at which the direct effects of all faults so far end.
    pub fn end_of_past_faults(&self) -> Duration {
        self.faults_end.max(self.network.settled_at)
    }

    /// Ends a process. Its threads never run again, so no destructor runs.
    pub fn crash(&mut self, id: ProcessId, crash: Crash) {
        self.processes[id].has_ended = true;
        self.remove_threads(id);
        self.record_fault(Duration::ZERO);

        // The machine leaves the network first, so that its peers do not see the connections close.
        if crash == Crash::PowerLoss {
            self.power_off(self.processes[id].address);
        }
        self.close_all(id);
        if crash == Crash::PowerLoss {
            for volume in &self.processes[id].volumes {
                self.volumes[*volume].lose_power(&mut self.random);
            }
            (self.tap.files_changed)(self);
        }
    }

    /// Returns a random duration of up to `max`.
    fn up_to(&mut self, max: Duration) -> Duration {
        Duration::from_micros(self.random.u64(..=max.as_micros() as u64))
    }
}
