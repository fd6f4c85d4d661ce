//! Settings and state of the balancer. Both are dynamic broker configs with the prefix [`PREFIX`], which Apache Kafka stores
//! without knowing them (decision 30).

mod maintenance;
mod markers;
mod settings;
mod validation;

pub use maintenance::Maintenance;
pub use markers::{Marker, MoveMarker};
pub use settings::{Automation, BalancerSettings};

pub use validation::validate;

pub const PREFIX: &str = "ottla.balancer.";

/// Returns whether the name of a broker config has [`PREFIX`]. It may still be unknown.
pub fn is_key(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns whether the cluster-wide default with this name makes the balancer start or cancel moves. See [`Marker::Unconfirmed`].
pub fn needs_confirmation(name: &str) -> bool {
    match Marker::parse(name) {
        Some(Marker::Paused | Marker::Unconfirmed | Marker::Maintenance(_)) => false,
        Some(_) => true,
        None => name.strip_prefix(PREFIX) == Some("auto"),
    }
}
