//! The parts of a node that its caller supplies: the clock, disk access, the request service and
//! the console.

use std::path::Path;
use std::sync::Arc;

use ottla_base::{Clock, SystemClock};
use ottla_monitoring::NodeStatus;
use ottla_storage::disk::{Disk, Faults};
use ottla_wire::service::Service;

use super::OpenConsole;

/// Receives the request service of a node, and returns the service that the listeners call in its
/// place.
pub type ServiceWrapper = Arc<dyn Fn(Arc<dyn Service>) -> Arc<dyn Service> + Send + Sync>;

/// Clock, disk access, request service and console of a node. Tests replace them to control the
/// time and to inject faults.
#[derive(Clone)]
pub struct Environment {
    pub clock: Arc<dyn Clock>,
    /// Called before each change to a log directory.
    pub faults: Option<Arc<dyn Faults>>,
    /// Called once at startup.
    pub wrap_service: Option<ServiceWrapper>,
    /// Receives the steps of the start.
    pub status: NodeStatus,
    /// Without it, the node serves no console, whatever its settings are.
    pub open_console: Option<OpenConsole>,
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            clock: Arc::new(SystemClock),
            faults: None,
            wrap_service: None,
            status: NodeStatus::default(),
            open_console: None,
        }
    }
}

impl Environment {
    pub(super) fn disk(&self, path: &Path) -> Disk {
        match &self.faults {
            None => Disk::new(path),
            Some(faults) => Disk::with_faults(path, faults.clone()),
        }
    }

    pub(super) fn service(&self, service: Arc<dyn Service>) -> Arc<dyn Service> {
        match &self.wrap_service {
            None => service,
            Some(wrap) => wrap(service),
        }
    }
}
