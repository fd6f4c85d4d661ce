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

    /// See [`Cluster::data_dir`].
    pub fn data_dir(&self) -> &Path {
        self.0.data_dir()
    }

    /// See [`Cluster::pause`].
    pub fn pause(&self) -> Result<()> {
        self.0.pause(ID)
    }

    /// See [`Cluster::resume`].
    pub fn resume(&self) -> Result<()> {
        self.0.resume(ID)
    }

    /// See [`Cluster::kill`].
    pub fn kill(&self) -> Result<()> {
        self.0.kill(ID)
    }

    /// See [`Cluster::restart`].
    pub fn restart(&self) -> Result<()> {
        self.0.restart(ID)
    }

    /// See [`Cluster::inject`].
    pub fn inject(&self, fault: Fault) -> Result<()> {
        self.0.inject(fault)
    }

    /// See [`Cluster::pending_faults`].
    pub fn pending_faults(&self) -> usize {
        self.0.pending_faults()
    }

    /// See [`Cluster::clear_faults`].
    pub fn clear_faults(&self) {
        self.0.clear_faults();
    }

    /// See [`Cluster::advance_clock`].
    pub fn advance_clock(&self, by: Duration) -> Result<()> {
        self.0.advance_clock(by)
    }
}
