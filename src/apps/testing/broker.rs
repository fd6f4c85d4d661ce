//! A single broker: a [`Cluster`] of one node, whose methods need no broker id.

use std::path::Path;
use std::time::Duration;

use crate::{Cluster, Fault, Result};

const ID: i32 = 1;

/// A broker on a free port of the loopback interface. Dropping it stops the broker and removes its
/// data.
pub struct Broker(Cluster);

impl Broker {
    /// Starts a broker. It serves clients when this returns.
    pub fn start() -> Result<Self> {
        Self::start_with(&[])
    }

    /// Like [`Self::start`], with these keys of `server.properties`.
    pub fn start_with(settings: &[(&str, &str)]) -> Result<Self> {
        Cluster::start_with(1, settings).map(Self)
    }

    /// Returns the value for the client setting `bootstrap.servers`.
    pub fn bootstrap_servers(&self) -> String {
        self.0.bootstrap_servers()
    }

    /// Returns the temporary directory that contains the log directory `node-1`.
    pub fn data_dir(&self) -> &Path {
        self.0.data_dir()
    }

    /// Freezes the broker, like SIGSTOP. Connections stay open, but get no responses.
    pub fn pause(&self) -> Result<()> {
        self.0.pause(ID)
    }

    /// Continues the paused broker. It then handles the requests that arrived in the meantime.
    pub fn resume(&self) -> Result<()> {
        self.0.resume(ID)
    }

    /// Ends the broker without a clean shutdown, like SIGKILL.
    pub fn kill(&self) -> Result<()> {
        self.0.kill(ID)
    }

    /// Starts the broker again with the same port and data, and kills it first if it is running.
    pub fn restart(&self) -> Result<()> {
        self.0.restart(ID)
    }

    /// Adds a fault for the requests that clients send from now on. If several faults match a
    /// request, the oldest applies.
    pub fn inject(&self, fault: Fault) -> Result<()> {
        self.0.inject(fault)
    }

    /// Returns the number of injected faults that can still trigger.
    pub fn pending_faults(&self) -> usize {
        self.0.pending_faults()
    }

    /// Removes all request faults. Requests that are already delayed stay delayed.
    pub fn clear_faults(&self) {
        self.0.clear_faults();
    }

    /// Advances the wall clock and the timers of the group and transaction coordinators, and
    /// applies retention. [`Cluster::advance_clock`] lists the timeouts that stay in real time.
    pub fn advance_clock(&self, by: Duration) -> Result<()> {
        self.0.advance_clock(by)
    }
}
