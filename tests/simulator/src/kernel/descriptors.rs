//! File descriptors, and edge-triggered epoll.
//!
//! All simulated processes share one table. A change of an object calls `notify`, which queues its
//! descriptor in the epoll instance. `epoll_wait` later takes the queue with `take_ready`.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddrV4;

use nix::errno::Errno;
use nix::libc::{EPOLLERR, EPOLLHUP, EPOLLIN};

use super::connection::Endpoints;
use super::file_calls::OpenFile;
use super::{Kernel, ProcessId, Result, Wait};

pub type Fd = i32;

/// Lower numbers belong to the real kernel, so a system call that is not simulated fails with
/// EBADF. Numbers are never reused.
pub const FIRST_FD: Fd = 1 << 30;

/// The resource to which a descriptor refers.
pub enum Object {
    File(OpenFile),
    /// `/dev/null`.
    Null,
    /// The unread part of a file in `/proc`.
    Text(&'static [u8]),
    /// A socket that neither listens nor is connected, with its bound address.
    Socket(Option<SocketAddrV4>),
    /// A listening socket with its accept queue.
    Listener(SocketAddrV4, VecDeque<Endpoints>),
    Stream(Endpoints),
    /// An epoll instance with the descriptors that have changed.
    Epoll(Vec<Fd>),
    /// An eventfd, and whether it was written to.
    Event(bool),
}

/// The registration of a descriptor with an epoll instance. A descriptor has at most one.
#[derive(Clone, Copy)]
pub struct Registration {
    pub epoll: Fd,
    /// The mask of epoll events.
    pub interest: u32,
    pub token: u64,
}

/// The events of a registered descriptor that are ready.
pub struct Readiness {
    epoll: Fd,
    /// The mask of epoll events, which is not empty.
    pub events: u32,
    pub token: u64,
}

struct Descriptor {
    process: ProcessId,
    object: Object,
    /// Number of closes that release the descriptor. A duplicate has the same number as its
    /// original, and only increases this count.
    references: usize,
    registration: Option<Registration>,
}

/// The open descriptors of all processes.
#[derive(Default)]
pub(super) struct Descriptors {
    open: BTreeMap<Fd, Descriptor>,
    /// Number of descriptors that were ever opened.
    created: Fd,
}

impl Kernel {
    /// Fails with EMFILE while a fault denies the calling process new descriptors. There is no
    /// other limit.
    pub(super) fn check_descriptor_limit(&self) -> Result<()> {
        if self.caller().is_out_of_descriptors {
            Err(Errno::EMFILE)
        } else {
            Ok(())
        }
    }

    pub fn add_descriptor(&mut self, object: Object) -> Result<Fd> {
        self.check_descriptor_limit()?;

        let fd = FIRST_FD + self.descriptors.created;
        let descriptor = Descriptor {
            process: self.caller_id(),
            object,
            references: 1,
            registration: None,
        };

        self.descriptors.created += 1;
        self.descriptors.open.insert(fd, descriptor);
        Ok(fd)
    }

    fn descriptor(&mut self, fd: Fd) -> Result<&mut Descriptor> {
        self.descriptors.open.get_mut(&fd).ok_or(Errno::EBADF)
    }

    pub fn object(&mut self, fd: Fd) -> Result<&mut Object> {
        Ok(&mut self.descriptor(fd)?.object)
    }

    /// Returns the open descriptors of a process.
    pub fn objects(&self, process: ProcessId) -> impl Iterator<Item = (Fd, &Object)> {
        self.descriptors
            .open
            .iter()
            .filter(move |(_, descriptor)| descriptor.process == process)
            .map(|(fd, descriptor)| (*fd, &descriptor.object))
    }

    pub fn duplicate(&mut self, fd: Fd) -> Result<Fd> {
        self.descriptor(fd)?.references += 1;
        Ok(fd)
    }

    pub fn close(&mut self, fd: Fd) -> Result<()> {
        let descriptor = self.descriptor(fd)?;
        descriptor.references -= 1;
        if descriptor.references == 0 {
            self.release(fd);
        }
        Ok(())
    }

    /// Removes all descriptors and maps of a process that has ended.
    pub(super) fn close_all(&mut self, process: ProcessId) {
        let open: Vec<Fd> = self.objects(process).map(|(fd, _)| fd).collect();
        self.maps.retain(|_, fd| !open.contains(fd));
        for fd in open {
            self.release(fd);
        }
    }

    /// Removes a descriptor with all its duplicates, and closes its object.
    fn release(&mut self, fd: Fd) {
        let Some(descriptor) = self.descriptors.open.remove(&fd) else {
            return;
        };

        match descriptor.object {
            Object::File(file) => self.volumes[file.volume].close(file.inode),
            Object::Stream(endpoints) => self.close_stream(endpoints),
            Object::Listener(address, queue) => self.close_listener(address, queue),
            _ => {}
        }
    }

    /// Replaces or removes the registration of a descriptor, and reports the events that are
    /// already ready.
    pub fn register(&mut self, fd: Fd, registration: Option<Registration>) -> Result<()> {
        self.descriptor(fd)?.registration = registration;
        self.notify(fd);
        Ok(())
    }

    /// Reports a change of a descriptor to its epoll instance.
    pub fn notify(&mut self, fd: Fd) {
        let Some(Readiness { epoll, .. }) = self.readiness(fd) else {
            return;
        };
        let Ok(Object::Epoll(changed)) = self.object(epoll) else {
            return;
        };

        if !changed.contains(&fd) {
            changed.push(fd);
            self.wake(Wait::Epoll(epoll), 1);
        }
    }

    /// Returns the events that epoll reports for a descriptor, if there are any.
    fn readiness(&self, fd: Fd) -> Option<Readiness> {
        let descriptor = self.descriptors.open.get(&fd)?;
        let registration = descriptor.registration?;
        let events = match &descriptor.object {
            Object::Stream(endpoints) => self.network.events(*endpoints),
            Object::Listener(_, queue) if !queue.is_empty() => EPOLLIN,
            Object::Event(true) => EPOLLIN,
            _ => 0,
        };

        // epoll reports errors and hangups even without an interest in them.
        let reported = registration.interest | (EPOLLERR | EPOLLHUP) as u32;
        let events = events as u32 & reported;
        (events != 0).then_some(Readiness {
            epoll: registration.epoll,
            events,
            token: registration.token,
        })
    }

    /// Removes up to `limit` changes from an epoll instance, and returns those that still have
    /// ready events.
    pub fn take_ready(&mut self, epoll: Fd, limit: usize) -> Result<Vec<Readiness>> {
        let Object::Epoll(changed) = self.object(epoll)? else {
            return Err(Errno::EINVAL);
        };

        let taken: Vec<Fd> = changed.drain(..limit.min(changed.len())).collect();
        Ok(taken
            .into_iter()
            .filter_map(|fd| self.readiness(fd))
            .collect())
    }
}
