//! Request faults, and the list of those that are pending in a cluster.

use std::time::Duration;

use ottla_api::table::{self, Row, Scope};
use ottla_base::ErrorCode;
use parking_lot::Mutex;

use crate::{Error, Result, error_response};

/// A fault for client requests of one API, which is named as in Kafka's protocol guide, for example
/// `"Produce"`.
///
/// By default, it applies once, to the next such request on any broker.
#[derive(Clone, Debug)]
#[must_use = "a fault has no effect until it is passed to `inject`"]
pub struct Fault {
    api: String,
    action: Action,
    pub(crate) broker_id: Option<i32>,
    /// Number of requests that the fault still applies to; `None` for all.
    remaining: Option<u32>,
}

/// The effect of a fault on a request. The constructors of [`Fault`] describe each.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    DropRequest,
    DropResponse,
    Delay(Duration),
    Error(ErrorCode),
}

impl Fault {
    /// Closes the connection without executing the request.
    pub fn drop_request(api: &str) -> Self {
        Self::new(api, Action::DropRequest)
    }

    /// Executes the request, and closes the connection instead of sending the response.
    pub fn drop_response(api: &str) -> Self {
        Self::new(api, Action::DropResponse)
    }

    /// Executes the request after a delay. Later requests of the same connection wait for it.
    pub fn delay(api: &str, by: Duration) -> Self {
        Self::new(api, Action::Delay(by))
    }

    /// Responds with an error code without executing the request. All partitions of the request get
    /// the error. `inject` fails for APIs that do not support this, and lists those that do.
    pub fn error(api: &str, code: ErrorCode) -> Self {
        Self::new(api, Action::Error(code))
    }

    /// Applies the fault to this number of requests.
    pub fn times(mut self, count: u32) -> Self {
        self.remaining = Some(count);
        self
    }

    /// Applies the fault to all requests until `clear_faults` is called.
    pub fn always(mut self) -> Self {
        self.remaining = None;
        self
    }

    /// Applies the fault only to the requests that this broker receives.
    pub fn on_broker(mut self, broker_id: i32) -> Self {
        self.broker_id = Some(broker_id);
        self
    }

    fn new(api: &str, action: Action) -> Self {
        Self {
            api: api.to_owned(),
            action,
            broker_id: None,
            remaining: Some(1),
        }
    }

    /// Fails if the fault could never apply.
    fn check(&self) -> Result<()> {
        let api = self.api.as_str();
        let is_for_clients = |row: &Row| matches!(row.scope, Scope::Broker | Scope::Both);
        let is_client_api = table::rows()
            .iter()
            .any(|row| row.name == api && is_for_clients(row));
        if !is_client_api {
            return Err(Error(format!(
                "{api:?} is not an API for clients; use a name from Kafka's protocol guide, such \
                 as Produce or OffsetCommit"
            )));
        }
        if self.remaining == Some(0) {
            return Err(Error::new("a fault must apply to at least one request"));
        }

        match self.action {
            Action::Error(ErrorCode::None) => {
                Err(Error::new("NONE is not an error; choose another code"))
            }
            Action::Error(_) if !error_response::apis().any(|name| name == api) => {
                Err(Error(format!(
                    "errors cannot be injected into {api}, only into {}",
                    error_response::apis().collect::<Vec<_>>().join(", ")
                )))
            }
            _ => Ok(()),
        }
    }
}

/// The pending faults of a cluster, oldest first.
#[derive(Default)]
pub(crate) struct Faults(Mutex<Vec<Fault>>);

impl Faults {
    pub fn add(&self, fault: Fault) -> Result<()> {
        fault.check()?;
        self.0.lock().push(fault);
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns the action of the oldest fault that matches a request. If `uses_up` returns true for
    /// that action, the request counts towards the fault's limit, and the last one removes the
    /// fault.
    pub fn trigger(
        &self,
        broker_id: i32,
        api: &str,
        uses_up: impl FnOnce(Action) -> bool,
    ) -> Option<Action> {
        let mut faults = self.0.lock();

        let matches =
            |fault: &Fault| fault.api == api && fault.broker_id.is_none_or(|id| id == broker_id);
        let index = faults.iter().position(matches)?;
        let action = faults[index].action;

        if uses_up(action)
            && let Some(remaining) = &mut faults[index].remaining
        {
            *remaining -= 1;
            if *remaining == 0 {
                drop(faults.remove(index));
            }
        }

        Some(action)
    }
}
