//! The routes below `api/v1/`. `docs/console-api.json` describes their fields. A test generates
//! that file from the route table, and from the types that derive `JsonSchema` with their doc
//! comments.
//!
//! To add a route, write its handler, add it with its `Access` to the `routes` of its module, and
//! add its comparison with the Kafka API to `tests/it/console/permissions/`. [`topics`] and
//! [`topic_changes`] are the examples.

mod access;
mod balance;
mod clients;
mod cluster;
mod connect;
mod groups;
mod history;
mod lineage;
mod login;
mod node;
#[cfg(test)]
mod openapi_tests;
mod paging;
mod partition_figures;
mod problems;
mod records;
mod schemas;
mod search;
mod topic_changes;
mod topic_usage;
mod topics;

pub use self::clients::remove_expired_subscriptions;
use crate::router::Route;

/// Returns the table of all routes.
pub fn routes() -> Vec<Route> {
    let modules = [
        login::routes(),
        cluster::routes(),
        balance::routes(),
        access::routes(),
        clients::routes(),
        history::routes(),
        connect::routes(),
        groups::routes(),
        lineage::routes(),
        node::routes(),
        problems::routes(),
        records::routes(),
        schemas::routes(),
        search::routes(),
        topics::routes(),
        topic_changes::routes(),
    ];
    modules.into_iter().flatten().collect()
}
