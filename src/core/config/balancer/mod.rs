//! Settings and state of the balancer. Both are dynamic broker configs with the prefix [`PREFIX`],
//! which Apache Kafka stores without knowing them (decision 30).
//!
//! Tools that manage configs must not touch them. DescribeConfigs therefore lists them only on
//! request, and only IncrementalAlterConfigs changes them (decision 42).

mod directives;
mod maintenance;
mod settings;
mod validation;

pub use directives::{Directive, MoveDirective};
pub use maintenance::Maintenance;
pub use settings::{Automation, BalancerSettings};
pub use validation::validate;

pub const PREFIX: &str = "ottla.balancer.";

/// Returns whether the name of a broker config has [`PREFIX`]. It may still be unknown.
pub fn is_key(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Returns whether the cluster-wide default with this name influences which moves start or are
/// cancelled. See [`Directive::Unconfirmed`].
pub fn needs_confirmation(name: &str) -> bool {
    let needs_none = matches!(
        Directive::parse(name),
        Some(Directive::Paused | Directive::Unconfirmed | Directive::Maintenance(_))
    );
    is_key(name) && !needs_none
}
