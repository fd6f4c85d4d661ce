//! Routes for the balancer and for the maintenance of brokers. Their designs are in
//! `docs/decisions`, numbers 30 and 32.
//!
//! The *balancer* moves replicas and leaders between brokers. It plans the moves from an
//! *observation*, which is the state of the whole cluster. The *driver* is the loop on one broker
//! that executes the plans. A *directive* is a cluster-wide config that instructs the driver, for
//! example to pause or to drain a broker.
//!
//! Other routes leave out the topics that the user may not describe. That is impossible here: a
//! plan for only some topics would differ from the one that the driver executes, and any message of
//! the balancer can name a topic. The routes that observe the cluster therefore require permissions
//! on all topics.

mod controls;
mod maintenance;
mod requests;
mod status;

use std::collections::BTreeMap;

use ottla_api::authorizer::Operation::{self, Alter, AlterConfigs, Describe, DescribeConfigs};
use ottla_api::authorizer::Resource;
use ottla_client::Client;
use ottla_client_operations::balancer::Observation;
use ottla_config::balancer::{Directive, Maintenance, PREFIX};
use ottla_metadata::image::ConfigResource;
use serde::Serialize;

use super::cluster::on_cluster;
use crate::error::{Code, Error};
use crate::router::{Access, Call, Route};

/// The permissions on each topic that an observation of the cluster needs.
const OBSERVE: &[Operation] = &[Describe, DescribeConfigs];

pub fn routes() -> Vec<Route> {
    let changes = [
        Route::change::<requests::BalanceCluster>(),
        Route::change::<requests::Decommission>(),
        Route::change::<requests::CancelDecommission>(),
        Route::change::<requests::SetReplicationFactor>(),
        Route::change::<controls::Pause>(),
        Route::change::<controls::Automate>(),
        Route::change::<controls::Stop>(),
        Route::change::<maintenance::Begin>(),
        Route::change::<maintenance::End>(),
    ];
    let summary = "Describe the load of the brokers, and the work of the balancer";
    let status = Route::get("balance", summary, may_observe(), status::get);
    changes.into_iter().flatten().chain([status]).collect()
}

/// The permissions on the cluster for an observation. The handler must also use
/// [`with_all_topics`], which checks the permissions on the topics.
fn may_observe<I: 'static>() -> Access<I> {
    on_cluster(Describe)
        .and(on_cluster(DescribeConfigs))
        .and(Access::in_process())
}

/// The permissions for changing a key of the balancer.
fn may_control<I: 'static>() -> Access<I> {
    on_cluster(Alter).and(on_cluster(AlterConfigs))
}

/// Runs work that covers the whole cluster. Fails with [`Code::Forbidden`] unless the user has
/// these permissions on all topics.
///
/// Such work needs much memory in a large cluster, so a semaphore limits how much of it runs at
/// the same time.
async fn with_all_topics<T, F>(
    call: &Call,
    operations: &'static [Operation],
    work: impl FnOnce(Client) -> F + Send + 'static,
) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send,
{
    check_all_topics(call, operations).await?;

    // The planner cannot be cancelled. The work therefore runs in a task of its own, which holds
    // the permit to the end even if the browser disconnects and this future is dropped.
    let permit = call.state.plans.acquire(call.account.owner()).await;
    let client = call.client().await?;
    let task = tokio::spawn(async move {
        let _permit = permit;
        work(client).await
    });
    let result = task.await.map_err(|_| Error::internal())?;

    // A topic may have been created while the work ran, and the result or its error can name that
    // topic. The check therefore runs again before either is returned.
    check_all_topics(call, operations).await?;
    result
}

/// Runs [`require_all_topics`] on a blocking thread, because a cluster can have many topics.
async fn check_all_topics(call: &Call, operations: &'static [Operation]) -> Result<(), Error> {
    call.blocking(move |call| require_all_topics(call, operations))
        .await?
}

fn require_all_topics(call: &Call, operations: &[Operation]) -> Result<(), Error> {
    let image = call.ctx.image();
    for operation in operations {
        let mut topics = image.topics.iter();
        if !topics.all(|topic| call.allows(*operation, Resource::Topic, &topic.name)) {
            let principal: &str = &call.ctx.connection.principal;
            let why = format!(
                "{principal} lacks the permission {operation:?} on some topics. This operation \
                 covers the whole cluster, so it needs the permission on all of them."
            );
            return Err(Error::new(Code::Forbidden, why));
        }
    }
    Ok(())
}

/// Fails with [`Code::Conflict`] if no broker would execute a request. The console does not execute
/// moves itself.
fn require_driver(observation: &Observation) -> Result<(), Error> {
    if observation.driver().is_some() {
        return Ok(());
    }

    let why = observation.why_no_driver();
    let message =
        format!("No broker runs the balancer, because {why}. Only commands can execute moves.");
    Err(Error::new(Code::Conflict, message))
}

/// Returns the cluster-wide keys of the balancer with their values. Only users with DescribeConfigs
/// on the cluster may see them.
pub fn balancer_configs(call: &Call) -> Vec<(String, String)> {
    let image = call.ctx.image();
    image
        .configs
        .with_prefix(&ConfigResource::cluster_default(), PREFIX)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// The maintenance and the decommissions of a broker.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BrokerDirectives {
    maintenance_until_ms: Option<i64>,
    is_draining: bool,
    draining_dirs: Vec<String>,
}

/// Returns the directives by node. The caller must check DescribeConfigs on the cluster.
pub fn broker_directives(call: &Call) -> BTreeMap<i32, BrokerDirectives> {
    let mut by_node = BTreeMap::<i32, BrokerDirectives>::new();
    for (name, value) in balancer_configs(call) {
        match Directive::parse(&name) {
            Some(Directive::Drain(id)) => by_node.entry(id).or_default().is_draining = true,
            Some(Directive::DrainDir(id, path)) => {
                by_node.entry(id).or_default().draining_dirs.push(path);
            }
            Some(Directive::Maintenance(id)) => {
                let expiry_ms = Maintenance::parse(&value).map(|maintenance| maintenance.expiry_ms);
                let until_ms = expiry_ms.filter(|expiry_ms| *expiry_ms > call.ctx.now_ms());
                by_node.entry(id).or_default().maintenance_until_ms = until_ms;
            }
            _ => {}
        }
    }
    by_node
}

/// Keeps the first `max` sentences, and replaces the others by their number.
fn shortened(mut sentences: Vec<String>, max: usize) -> Vec<String> {
    if sentences.len() > max {
        let omitted = sentences.split_off(max).len();
        sentences.push(format!("And {omitted} more."));
    }
    sentences
}
