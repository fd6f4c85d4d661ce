//! Settings and state of the balancer, which moves replicas and leaders between brokers.
//!
//! Both are dynamic broker configs with the prefix [`PREFIX`]. Apache Kafka stores such configs
//! without knowing them, so a cluster can return to it (decision 30). A config that holds state,
//! such as a request to drain a broker, is called a directive.
//!
//! A tool that manages configs deletes those that it does not know. DescribeConfigs therefore lists
//! these configs only on request, and only IncrementalAlterConfigs changes them (decision 42).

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

/// Returns whether an operator must confirm the cluster-wide default with this name if Apache
/// Kafka's controller may have stored it. That controller does not check for Alter on the cluster,
/// so an unauthorized user could otherwise influence which reassignments start or are cancelled.
pub fn needs_confirmation(name: &str) -> bool {
    // A pause starts nothing. `Unconfirmed` is the marker that a confirmation deletes. An inherited
    // maintenance is ended when Ottla's controller takes over.
    let needs_none = matches!(
        Directive::parse(name),
        Some(Directive::Paused | Directive::Unconfirmed | Directive::Maintenance(_))
    );
    is_key(name) && !needs_none
}
