//! Clients of the benchmarks. They use little CPU time, and many clients share one thread, so that
//! the results show the cost of the broker. The results of a phase are one line of JSON.
//!
//! Throughput: [`produce`] and [`consume`]; lower bounds for the same bytes: [`floor`] and
//! [`decode`]. Replication: [`follower_catch_up`] and [`produce_during`]; lower bounds:
//! [`floor::replicated`]. Durable writes: [`durable`]. Many partitions: [`topics`]; the lower
//! bound: [`dirs`]. Startup: [`starts`]. Large logs: [`seek`] and [`catch_up`]. Transactions:
//! [`transactions`]. Groups and their logs: [`scenario`], [`fill`], [`load`] and [`clean`]; the
//! lower bound for their requests: [`responses`]. The controller of a simulated cluster:
//! [`controller`].

mod board;
mod catch_up;
mod classic;
mod clean;
mod consume;
mod consumer;
mod controller;
mod decode;
mod dirs;
mod durable;
mod errors;
mod fill;
mod floor;
mod follower_catch_up;
mod frames;
mod histogram;
mod load;
mod member;
mod pipeline;
mod process;
mod produce;
mod produce_during;
mod responses;
mod scenario;
mod schedule;
mod seek;
mod starts;
mod target;
mod tls_proxy;
mod topics;
mod transactions;

use anyhow::Result;
use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ottla_checker::connection;
use tokio::task::LocalSet;

#[derive(Parser)]
#[command(name = "bench-driver")]
enum Command {
    /// Run consumer groups through several phases: members join, idle, commit, leave and rejoin.
    Groups(scenario::GroupOptions),
    /// Fill `__consumer_offsets`.
    FillOffsets(fill::OffsetsOptions),
    /// Fill a topic with several values per key.
    FillKeys(fill::KeysOptions),
    /// Wait until the groups of `fill-offsets` are loaded.
    Load(load::LoadOptions),
    /// Make the topic of `fill-keys` eligible for cleaning and wait until it is cleaned.
    Clean(clean::CleanOptions),
    /// Send prepared batches, with several requests in flight on one connection.
    Produce(produce::ProduceOptions),
    /// Send requests with one record each, with many in flight.
    ProduceSmall(produce::SmallOptions),
    /// Read a topic and discard the records, with one request in flight.
    Consume(consume::ConsumeOptions),
    /// Run transactional producers with one request in flight each.
    Transactions(transactions::TransactionOptions),
    /// Run producers whose records are synced before they are acknowledged.
    Durable(durable::ProduceOptions),
    /// Measure how many syncs per second the disk can do.
    FloorDurable(durable::FloorOptions),
    /// Send traffic at a fixed rate while a consumer reads from disk.
    CatchUp(catch_up::CatchUpOptions),
    /// Send traffic at a fixed rate while a follower that was away fetches the missing records.
    FollowerCatchUp(follower_catch_up::Options),
    /// Send traffic at a fixed rate while a command runs.
    ProduceDuring(produce_during::Options),
    /// Look up records by timestamp.
    Seek(seek::SeekOptions),
    /// Wait until a broker that was just launched acknowledges a record.
    FirstAck(starts::FirstAckOptions),
    /// Open connections and leave them idle.
    Connections(starts::ConnectionOptions),
    /// Create many partitions at once.
    Create(topics::CreateOptions),
    /// Measure the lower bound for `create`: creating directories.
    FloorCreate(dirs::CreateOptions),
    /// Measure the lower bound for recovery: reading the files of all partitions.
    FloorScan(dirs::ScanOptions),
    /// Run Ottla's controller in this process, with simulated brokers.
    Controller(controller::SimulationOptions),
    /// Measure the lower bound for `produce`: receive, checksum, write to a file.
    FloorProduce(floor::ProduceOptions),
    /// Measure the lower bound for `produce` with three replicas.
    FloorReplicated(floor::ProduceOptions),
    /// Measure the lower bound for `follower-catch-up`: copy a file over a connection.
    FloorFollowerCatchUp(floor::replicated::CatchUpOptions),
    /// Run one of the processes of `floor-replicated`.
    #[command(hide = true)]
    FloorReplica(floor::replicated::ReplicaOptions),
    /// Measure the lower bound for `consume`: `sendfile`.
    FloorConsume(floor::ConsumeOptions),
    /// Measure the lower bound for many small requests: receive and send.
    FloorResponses(responses::Options),
    /// Measure the lower bound for compressed batches: decompression.
    FloorDecode(produce::Workload),
    /// Measure the lower bound for `clean`: the codec's library alone.
    FloorClean(decode::CleanOptions),
    /// Measure the lower bound for remote reads: download, checksum, send.
    FloorDownload(floor::download::Options),
    /// Forward plaintext connections to a listener with TLS.
    TlsProxy(tls_proxy::Options),
}

fn main() -> Result<()> {
    let command = Command::parse();

    // Some benchmarks open thousands of connections.
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    LocalSet::new().block_on(&runtime, async {
        match command {
            Command::Groups(options) => scenario::run(options).await,
            Command::FillOffsets(options) => fill::offsets(options).await,
            Command::FillKeys(options) => fill::keys(options).await,
            Command::Load(options) => load::run(options).await,
            Command::Clean(options) => clean::run(options).await,
            Command::Produce(options) => produce::run(options).await,
            Command::ProduceSmall(options) => produce::run_small(options).await,
            Command::Consume(options) => consume::run(&options),
            Command::Transactions(options) => transactions::run(options).await,
            Command::Durable(options) => durable::run(options).await,
            Command::FloorDurable(options) => durable::floor(options),
            Command::CatchUp(options) => catch_up::run(options).await,
            Command::FollowerCatchUp(options) => follower_catch_up::run(options).await,
            Command::ProduceDuring(options) => produce_during::run(options).await,
            Command::Seek(options) => seek::run(options).await,
            Command::FirstAck(options) => starts::first_ack(options).await,
            Command::Connections(options) => starts::connections(options).await,
            Command::Create(options) => topics::run(options).await,
            Command::FloorCreate(options) => dirs::create(options),
            Command::FloorScan(options) => dirs::scan(&options),
            Command::Controller(options) => controller::run(&options).await,
            Command::FloorProduce(options) => floor::produce(options),
            Command::FloorReplicated(options) => floor::replicated::produce(options),
            Command::FloorFollowerCatchUp(options) => floor::replicated::catch_up(options),
            Command::FloorReplica(options) => floor::replicated::replica(options),
            Command::FloorConsume(options) => floor::consume(options),
            Command::FloorResponses(options) => responses::run(options).await,
            Command::FloorDecode(workload) => decode::run(workload),
            Command::FloorClean(options) => decode::clean(&options),
            Command::FloorDownload(options) => floor::download::run(&options),
            Command::TlsProxy(options) => tls_proxy::run(options).await,
        }
    })
}
