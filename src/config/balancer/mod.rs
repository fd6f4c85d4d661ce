//! Settings and state of the balancer. Both are dynamic broker configs with the prefix [`PREFIX`], which Apache Kafka stores
//! without knowing them (decision 30).

mod markers;
mod settings;

pub use markers::{Marker, MoveMarker};
pub use settings::{Automation, BalancerSettings};

pub const PREFIX: &str = "ottla.balancer.";
