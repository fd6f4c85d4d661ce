//! Non-blocking TCP sockets, host names, and the delivery of packets with its faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hasher;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use nix::errno::Errno;
use smoltcp::socket::tcp::State;

use super::connection::{Connection, Endpoints, Owner};
use super::scheduler::Event;
use super::{Fd, Kernel, Object, ProcessId, Result};

const FIRST_EPHEMERAL_PORT: u16 = 10_000;
/// Resolution of the timers of TCP.
const TICK: Duration = Duration::from_millis(1);

/// A fault that applies to the packets from some machines to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub from: Vec<Ipv4Addr>,
    pub to: Vec<Ipv4Addr>,
    /// Limits the rule to the connections that have this port at either end.
    pub port: Option<u16>,
    pub effect: Effect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Drop {
        percent: u8,
    },
    /// Delays each packet by up to this time.
    Delay(Duration),
    /// Resets connections and refuses new ones, like a proxy that restarts.
    Reject,
}

#[derive(Default)]
pub struct Network {
    pub names: BTreeMap<String, Ipv4Addr>,
    pub rules: Vec<Rule>,
    /// The time at which a packet was last lost or delayed.
    pub last_drop: Duration,
    powered_off: BTreeSet<Ipv4Addr>,
    listeners: BTreeMap<SocketAddrV4, Fd>,
    connections: BTreeMap<Endpoints, Box<Connection>>,
    last_port: u16,
}

impl Network {
    pub(super) fn events(&self, endpoints: Endpoints) -> i32 {
        self.connections
            .get(&endpoints)
            .map_or(0, |connection| connection.events())
    }

    /// Returns the ends of all connections that a process has open.
    pub fn open_connections(&self) -> Vec<Endpoints> {
        let open = self
            .connections
            .iter()
            .filter(|(_, open)| matches!(open.owner, Owner::Descriptor(_)));
        open.map(|(endpoints, _)| *endpoints).collect()
    }

    fn effects(&self, from: SocketAddrV4, to: SocketAddrV4) -> Vec<Effect> {
        let applies = |rule: &&Rule| {
            let has_port = rule
                .port
                .is_none_or(|port| port == from.port() || port == to.port());
            has_port
                && from.ip() != to.ip()
                && rule.from.contains(from.ip())
                && rule.to.contains(to.ip())
        };
        self.rules
            .iter()
            .filter(applies)
            .map(|rule| rule.effect)
            .collect()
    }
}

impl Kernel {
    pub(super) fn power_on(&mut self, machine: Ipv4Addr) {
        self.network.powered_off.remove(&machine);
    }

    /// Removes a machine from the network. Its peers are not notified.
    pub fn power_off(&mut self, machine: Ipv4Addr) {
        self.network.powered_off.insert(machine);
        self.network
            .connections
            .retain(|endpoints, _| *endpoints.local.ip() != machine);
    }

    /// Returns the open connections of a process that the other end has closed.
    pub fn closed_by_peer(&self, process: ProcessId) -> Vec<Endpoints> {
        let closed = self
            .objects(process)
            .filter_map(|(_, object)| match object {
                Object::Stream(endpoints)
                    if self.network.events(*endpoints) & nix::libc::EPOLLRDHUP != 0 =>
                {
                    Some(*endpoints)
                }
                _ => None,
            });
        closed.collect()
    }

    pub fn bind(&mut self, fd: Fd, port: u16) -> Result<()> {
        *self.object(fd)? = Object::Socket(Some(SocketAddrV4::new(self.caller().address, port)));
        Ok(())
    }

    pub fn listen(&mut self, fd: Fd) -> Result<()> {
        let address = self.local_address(fd)?;
        if *self.network.listeners.entry(address).or_insert(fd) != fd {
            return Err(Errno::EADDRINUSE);
        }
        *self.object(fd)? = Object::Listener(address, VecDeque::new());
        Ok(())
    }

    pub fn accept(&mut self, listener: Fd) -> Result<(Fd, SocketAddrV4)> {
        self.check_descriptor_limit()?;
        let Object::Listener(_, queue) = self.object(listener)? else {
            return Err(Errno::EINVAL);
        };
        let endpoints = queue.pop_front().ok_or(Errno::EAGAIN)?;
        let fd = self.add_descriptor(Object::Stream(endpoints))?;
        self.connection(endpoints)?.owner = Owner::Descriptor(fd);
        Ok((fd, endpoints.remote))
    }

    /// Starts the handshake, and fails with EINPROGRESS.
    pub fn connect(&mut self, fd: Fd, remote: SocketAddrV4) -> Result<()> {
        let endpoints = loop {
            self.network.last_port = self
                .network
                .last_port
                .wrapping_add(1)
                .max(FIRST_EPHEMERAL_PORT);
            let local = SocketAddrV4::new(self.caller().address, self.network.last_port);
            if !self
                .network
                .connections
                .contains_key(&Endpoints { local, remote })
            {
                break Endpoints { local, remote };
            }
        };
        *self.object(fd)? = Object::Stream(endpoints);
        self.add_connection(endpoints, Owner::Descriptor(fd));
        self.poll_connection(endpoints, None);
        Err(Errno::EINPROGRESS)
    }

    pub fn local_address(&mut self, fd: Fd) -> Result<SocketAddrV4> {
        match self.object(fd)? {
            Object::Socket(Some(address)) | Object::Listener(address, _) => Ok(*address),
            _ => Ok(self.endpoints(fd)?.local),
        }
    }

    pub fn endpoints(&mut self, fd: Fd) -> Result<Endpoints> {
        match self.object(fd)? {
            Object::Stream(endpoints) => Ok(*endpoints),
            _ => Err(Errno::ENOTCONN),
        }
    }

    pub fn send(&mut self, fd: Fd, bytes: &[u8]) -> Result<usize> {
        self.with_stream(fd, |connection| connection.send(bytes))?
    }

    pub fn receive(&mut self, fd: Fd, buffer: &mut [u8], is_peek: bool) -> Result<usize> {
        self.with_stream(fd, |connection| connection.receive(buffer, is_peek))?
    }

    pub fn shut_down(&mut self, fd: Fd) -> Result<()> {
        self.with_stream(fd, |connection| connection.socket().close())
    }

    pub fn take_error(&mut self, fd: Fd) -> Result<Option<Errno>> {
        self.with_stream(fd, |connection| connection.error.take())
    }

    fn with_stream<T>(&mut self, fd: Fd, action: impl FnOnce(&mut Connection) -> T) -> Result<T> {
        let endpoints = self.endpoints(fd)?;
        let result = action(self.connection(endpoints)?);
        self.poll_connection(endpoints, None);
        Ok(result)
    }

    fn connection(&mut self, endpoints: Endpoints) -> Result<&mut Connection> {
        Ok(self
            .network
            .connections
            .get_mut(&endpoints)
            .ok_or(Errno::ENOTCONN)?)
    }

    fn add_connection(&mut self, endpoints: Endpoints, owner: Owner) {
        let connection = Connection::new(
            endpoints,
            owner,
            self.hardware.socket_buffer_bytes,
            self.random.u64(..),
        );
        self.network
            .connections
            .insert(endpoints, Box::new(connection));
    }

    pub(super) fn close_stream(&mut self, endpoints: Endpoints) {
        if self.connection(endpoints).map(Connection::close).is_ok() {
            self.poll_connection(endpoints, None);
        }
    }

    pub(super) fn close_listener(&mut self, address: SocketAddrV4, queue: VecDeque<Endpoints>) {
        self.network.listeners.remove(&address);
        for endpoints in queue {
            self.reset(endpoints);
            self.close_stream(endpoints);
        }
    }

    /// Aborts a connection at both ends.
    pub fn reset(&mut self, endpoints: Endpoints) {
        let Ok(connection) = self.connection(endpoints) else {
            return;
        };
        connection.socket().abort();
        connection.error = Some(Errno::ECONNRESET);
        if let Owner::Descriptor(fd) = connection.owner {
            self.notify(fd);
        }
        self.poll_connection(endpoints, None);
    }

    pub(super) fn deliver(&mut self, receiver: Endpoints, packet: Vec<u8>) {
        if self.network.powered_off.contains(receiver.local.ip()) {
            return;
        }
        let is_rejected = self
            .network
            .effects(receiver.remote, receiver.local)
            .contains(&Effect::Reject);
        if !self.network.connections.contains_key(&receiver) {
            let listens = self.network.listeners.contains_key(&receiver.local) && !is_rejected;
            self.add_connection(
                receiver,
                if listens {
                    Owner::Listener
                } else {
                    Owner::Orphan
                },
            );
        } else if is_rejected {
            self.reset(receiver);
        }
        self.poll_connection(receiver, Some(packet));
    }

    /// Runs TCP for a connection, and reports the changes to its owner.
    pub(super) fn poll_connection(&mut self, endpoints: Endpoints, packet: Option<Vec<u8>>) {
        let now = self.now;
        let Ok(connection) = self.connection(endpoints) else {
            return;
        };
        let before = (connection.events(), connection.socket().recv_queue());
        let (sent, next) = connection.poll(now, packet);
        let has_changed = before != (connection.events(), connection.socket().recv_queue());
        let (owner, state) = (connection.owner, connection.socket().state());
        connection.timer.take_if(|timer| *timer <= now);
        if let Some(next) = next.map(|next| next.max(now + TICK))
            && connection.timer.is_none_or(|timer| next < timer)
        {
            connection.timer = Some(next);
            self.add_event(next, Event::TcpTimer(endpoints));
        }
        sent.into_iter()
            .for_each(|packet| self.transmit(endpoints, packet));
        match (owner, state) {
            (Owner::Descriptor(fd), _) if has_changed => self.notify(fd),
            (Owner::Listener | Owner::Orphan, State::Closed | State::Listen) => {
                self.network.connections.remove(&endpoints);
            }
            (Owner::Listener, State::Established | State::CloseWait) => self.enqueue(endpoints),
            _ => {}
        }
    }

    fn enqueue(&mut self, endpoints: Endpoints) {
        let Some(&fd) = self.network.listeners.get(&endpoints.local) else {
            return self.reset(endpoints);
        };
        if let Ok(connection) = self.connection(endpoints) {
            connection.owner = Owner::AcceptQueue;
        }
        if let Ok(Object::Listener(_, queue)) = self.object(fd) {
            queue.push_back(endpoints);
        }
        self.notify(fd);
    }

    fn transmit(&mut self, sender: Endpoints, packet: Vec<u8>) {
        self.trace.write(&packet);
        let mut arrival = self.now + self.up_to(self.hardware.latency_max);
        for effect in self.network.effects(sender.local, sender.remote) {
            self.network.last_drop = self.now;
            match effect {
                Effect::Drop { percent } if self.random.u8(..100) < percent => return,
                Effect::Delay(max) => arrival += self.up_to(max),
                Effect::Drop { .. } | Effect::Reject => {}
            }
        }
        if let Ok(connection) = self.connection(sender) {
            arrival = arrival.max(connection.last_arrival);
            connection.last_arrival = arrival;
        }
        let receiver = Endpoints {
            local: sender.remote,
            remote: sender.local,
        };
        self.add_event(arrival, Event::Packet(receiver, packet));
    }
}
