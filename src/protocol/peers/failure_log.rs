//! Warnings about failed requests to other nodes. Requests are retried many times per second, so a
//! warning is written only when the cause for a node changes.

use std::collections::HashMap;
use std::fmt::Display;
use std::time::Instant;

use ottla_base::ErrorCode;
use ottla_base::log_limit::LogLimit;
use parking_lot::Mutex;
use tracing::{debug, warn};

/// The last logged cause of failure for each node.
#[derive(Default)]
pub struct FailureLog {
    causes: Mutex<HashMap<String, String>>,
    /// Rate limit for the warnings, in case the cause keeps changing.
    limit: LogLimit,
}

impl FailureLog {
    /// Logs `message` for the node at `address`: as a warning if the cause is new, otherwise at the
    /// debug level.
    pub fn report(&self, message: &str, address: &dyn Display, error: &dyn Display) {
        if self.record(address.to_string(), error.to_string()) {
            warn!(%address, %error, "{message}");
        } else {
            debug!(%address, %error, "{message}");
        }
    }

    /// Forgets all causes, because a request has succeeded.
    pub fn clear(&self) {
        self.causes.lock().clear();
    }

    /// Returns whether to log this failure as a warning, and if so remembers its cause.
    fn record(&self, address: String, cause: String) -> bool {
        let mut causes = self.causes.lock();
        if causes.get(&address) == Some(&cause) {
            return false;
        }

        // A suppressed cause is not remembered, so that it gets its warning later.
        if self.limit.admit(Instant::now()).is_none() {
            return false;
        }

        causes.insert(address, cause);
        true
    }
}

/// Returns the name of an error with which another node has rejected a request of this node, and
/// the likely cause.
pub fn explain(error: ErrorCode) -> String {
    let cause = match error {
        ErrorCode::ClusterAuthorizationFailed | ErrorCode::TopicAuthorizationFailed => {
            "the principal of this node is not authorized; add it to super.users on the other node"
        }
        ErrorCode::BrokerNotAvailable => {
            "the controller is stopping, or has not loaded the ACLs yet and accepts only \
             super.users; check that super.users on the controller contains the principal of this \
             node"
        }
        ErrorCode::InconsistentClusterId => {
            "cluster.id in meta.properties differs from that of the controller"
        }
        ErrorCode::InvalidVoterKey => {
            "the node at this address has another node.id or directory.id than the voter"
        }
        _ => return error.to_string(),
    };
    format!("{error}: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_due_when_the_cause_for_an_address_changes() {
        let log = FailureLog::default();
        let is_due = |address: &str, cause: &str| log.record(address.to_owned(), cause.to_owned());

        assert!(is_due("a", "refused") && is_due("b", "timed out"));
        assert!(!is_due("a", "refused") && !is_due("b", "timed out"));
        assert!(is_due("a", "not authorized"));

        log.clear();
        assert!(is_due("a", "not authorized"));
    }
}
