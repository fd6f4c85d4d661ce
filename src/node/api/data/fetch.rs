//! Fetch, versions 4-18: sends ranges of segment files to the socket without reading them into
//! memory.
//!
//! A fetch with enough data gets an immediate response. Otherwise it waits for more data, an error,
//! or its timeout. A waiting fetch is registered with each of its partitions and does not poll. It
//! also ends when the client sends a request other than Produce or Fetch, because that request
//! waits for the response. After a failover, consumers need Metadata without delay.
//!
//! A fetch takes these steps:
//!
//! 1. `fetch_session` determines the partitions of the request, and `PlanOptions::plan` looks up
//!    their replicas.
//! 2. `Fetch::run` reads all partitions without waiting for a disk. Such a read is a *pass* (see
//!    `fetch_read`).
//! 3. If that pass is not sufficient, `Fetch::wait` repeats it after each change of a partition.
//! 4. `Fetch::respond` updates the quota, the metrics and the session, and `fetch_response` encodes
//!    the last pass.
//!
//! The fetch offsets of a follower are its *progress*. The leader records it once for each request
//! and partition: after the first pass, or after the second one if the partition needs the disk.
//!
//! Ottla deviates from Kafka in these points:
//!
//! - A waiting fetch usually overlaps with later Produce and Fetch requests of its connection. A
//!   *large* fetch, with more than `OVERLAPPING_PARTITIONS_MAX` partitions, runs alone.
//! - The fetch of a follower skips the *idle* partitions of its session, in which the follower has
//!   everything (see `fetch_session_idle`). If an idle partition changes while the fetch waits, it
//!   is added to that fetch.
//! - Besides consumers and followers, a *repair* can fetch: a broker that replaces damaged records
//!   of its log with those of another replica.
//!
//! `docs/architecture.md` has a diagram of the states of a waiting fetch.
//!
//! Version 5 adds log start offsets, 7 fetch sessions (KIP-227), 9 leader epochs, 12 diverging
//! epochs (KIP-595), 13 topic ids (KIP-516), 15 the replica id as a tagged field, 16 the current
//! leader (KIP-951). With Kafka's RackAwareReplicaSelector, consumers are redirected to a replica
//! in their rack (KIP-392). Records in remote storage (KIP-405) are sent from memory, and a fetch
//! waits for their download as it does for new records.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_activity::ClientFlags;
use ottla_base::ErrorCode;
use ottla_config::{BrokerConfig, Settings, keys};
use ottla_metadata::Image;
use ottla_replica::purgatory::Registration;
use ottla_replica::{NewBatch, Partition, REPAIR_REPLICA_ID, WaitingReader};
use ottla_storage::{Blocking, ReadBound};
use ottla_tasks::spawn_blocking;
use ottla_wire::messages::{FetchPartition, FetchRequest};
use ottla_wire::{Body, TopicKey};
use tokio::time::{Instant, timeout_at};

use super::fetch_read::{Location, PartitionResult, ReadPass, ReadPlan, Reader};
use super::fetch_response::encode;
use super::fetch_session::{self, FetchContext, NO_SESSION, SessionResponse};
use super::fetch_session_cache::{FetchSessionCache, SessionStats};
use super::fetch_session_idle::FollowerResponse;
use super::partition_lookup;
use crate::authorizer::{Operation, Resource};
use crate::endpoints::Endpoint;
use crate::quorum::metadata_fetch;
use crate::{Ctx, MaybeReady, Response};

/// First version that tells clients the current leader after an error (KIP-951).
const LEADER_HINT_FROM: i16 = 16;
/// First version in which consumers may fetch from followers.
const FOLLOWER_FETCH_FROM: i16 = 11;
const READ_COMMITTED: i8 = 1;
/// Fetches with more partitions than this do not overlap with later requests of the connection,
/// which start after the response, as in Kafka. This limits the memory of waiting fetches: each
/// holds some hundred bytes per partition, although a request that uses a session takes only 45
/// bytes.
const OVERLAPPING_PARTITIONS_MAX: usize = 64;
/// The only `replica.selector.class` that is part of Kafka.
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// State shared by all fetches of a node.
pub struct FetchState {
    sessions: FetchSessionCache,
    /// `fetch.max.bytes`: maximum size of a response.
    bytes_max: i32,
    /// Whether consumers are redirected to replicas in their rack.
    is_rack_aware: bool,
    /// How long the fetches of a follower may skip a partition: a tenth of
    /// `replica.lag.time.max.ms`. A follower counts as caught up only when a fetch reads the
    /// partition, so skipping it for the whole lag time would risk its removal from the ISR.
    idle_max_ms: i64,
}

impl FetchState {
    pub fn new(config: &BrokerConfig) -> Self {
        let slots = config.get(keys::MAX_INCREMENTAL_FETCH_SESSION_CACHE_SLOTS);
        let selector = config.get(keys::REPLICA_SELECTOR_CLASS);
        let is_rack_aware = selector.as_deref() == Some(RACK_AWARE_SELECTOR);
        if !is_rack_aware && let Some(class) = selector {
            tracing::warn!(
                class,
                "unknown replica.selector.class; consumers fetch from leaders"
            );
        }

        Self {
            sessions: FetchSessionCache::new(usize::try_from(slots).unwrap_or(0)),
            bytes_max: config.get(keys::FETCH_MAX_BYTES),
            is_rack_aware,
            idle_max_ms: config.get(keys::REPLICA_LAG_TIME_MAX_MS) / 10,
        }
    }

    pub fn session_stats(&self) -> SessionStats {
        self.sessions.stats()
    }

    pub fn bytes_max(&self) -> usize {
        usize::try_from(self.bytes_max).unwrap_or(0)
    }
}

pub fn handle(ctx: &Ctx, request: FetchRequest) -> MaybeReady<Response> {
    // The metadata log is the only partition on controllers.
    if ctx.connection.listener.is_controller {
        return metadata_fetch::handle(ctx, request);
    }

    let options = PlanOptions::of(ctx, &request);
    classify_connection(ctx, &request, &options.reader);

    let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
    // A minimum above the maximum size could not be reached, and every fetch would wait for its
    // timeout.
    let min_bytes = usize::try_from(request.min_bytes).unwrap_or(0);
    let min_bytes = min_bytes.min(options.max_bytes);
    let start_ms = ctx.monotonic_ms();

    let context = match fetch_session::open(&ctx.node.fetch.sessions, request, start_ms) {
        Ok(context) => context,
        Err(error) => return MaybeReady::Now(session_error(ctx, error)),
    };
    let fetch = Fetch {
        plan: options.plan(ctx, &context.partitions),
        initial_partitions: context.partitions.len(),
        context,
        min_bytes,
        start_ms,
    };
    fetch.run(ctx, wait_ms)
}

/// Records whether the connection belongs to a follower or a consumer, which only its requests
/// show. Metrics and quotas treat followers separately, and only consumers get traffic counters.
fn classify_connection(ctx: &Ctx, request: &FetchRequest, reader: &Reader) {
    if request.is_from_follower() {
        ctx.connection.is_replica.store(true, Ordering::Relaxed);
    } else if ctx.counters().is_none() && !reader.is_broker() {
        ctx.register_client();
    }
}

/// Returns the response to a request that does not match its fetch session.
fn session_error(ctx: &Ctx, error: ErrorCode) -> Response {
    ctx.node.meters.failures.record_error(ctx.api_key, error);

    let session = SessionResponse {
        error,
        session_id: NO_SESSION,
    };
    encode(ctx.api_version, &session, &[], &mut [], &[]).into()
}

/// Returns how long a fetch may wait for remote storage, even if its own timeout is shorter.
fn remote_wait_ms(ctx: &Ctx) -> u64 {
    let config = ctx.node.replicas.config();
    config
        .get(keys::REMOTE_FETCH_MAX_WAIT_MS)
        .unsigned_abs()
        .into()
}

/// A fetch in progress.
struct Fetch {
    context: FetchContext,
    plan: ReadPlan,
    /// Number of partitions at the start of the fetch. Idle partitions that change during the wait
    /// are added after this position.
    initial_partitions: usize,
    min_bytes: usize,
    /// Monotonic time of the request.
    start_ms: i64,
}

impl Fetch {
    /// Responds at once if the first read is sufficient, and otherwise waits.
    fn run(self, ctx: &Ctx, mut wait_ms: u64) -> MaybeReady<Response> {
        // The first read runs on a thread that serves many connections, so it must not wait for a
        // disk.
        let mut pass = self.plan.read(None, Blocking::Forbidden);
        self.plan
            .record_follower_progress(&mut pass, 0..self.initial_partitions);

        // A download may take longer than the client's wait, and has its own limit.
        if pass.awaits_remote {
            wait_ms = wait_ms.max(remote_wait_ms(ctx));
        }

        if !pass.would_block && (wait_ms == 0 || self.is_sufficient(&pass)) {
            return MaybeReady::Now(self.respond(ctx, pass).into());
        }

        // A partition that needs the disk has failed in this pass, so the follower's progress in it
        // is still unrecorded. The next pass may block, and records it.
        let unrecorded_positions = if pass.would_block {
            pass.failed_or_diverged_positions()
        } else {
            Vec::new()
        };
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let is_large = self.is_large();

        let response = Arc::new(self).wait(ctx.clone(), deadline, unrecorded_positions);
        if is_large {
            MaybeReady::exclusive(response)
        } else {
            MaybeReady::later(response)
        }
    }

    fn is_large(&self) -> bool {
        self.plan.partitions.len() > OVERLAPPING_PARTITIONS_MAX
    }

    /// Returns whether `pass` is a sufficient response: it has enough records, or waiting is of no
    /// use.
    fn is_sufficient(&self, pass: &ReadPass) -> bool {
        // Without partitions, nothing could wake the fetch. Idle partitions can, when they change.
        let has_no_partitions = self.plan.partitions.is_empty() && !self.context.has_idle();
        if has_no_partitions || pass.must_respond {
            return true;
        }

        // A fetch waits for a download even if `min_bytes` is 0.
        let required_bytes = if pass.awaits_remote {
            self.min_bytes.max(1)
        } else {
            self.min_bytes
        };
        pass.bytes >= required_bytes
    }

    /// Returns whether the wait can end. A large fetch also ends when the next fetch of its session
    /// has begun, so that a client cannot accumulate large waiting fetches by using one session on
    /// many connections.
    fn can_end_wait(&self, pass: &ReadPass) -> bool {
        self.is_sufficient(pass) || (self.is_large() && self.context.is_superseded())
    }

    /// Waits until there is enough data or the deadline passes, and responds.
    /// `unrecorded_positions` has the partitions in which the progress of a follower must still be
    /// recorded.
    async fn wait(
        self: Arc<Self>,
        ctx: Ctx,
        deadline: Instant,
        unrecorded_positions: Vec<usize>,
    ) -> Response {
        // An append between the first pass and the registration wakes no reader, so the partitions
        // are read again before the wait.
        let mut waiting = WaitingFetch::register(self);
        waiting.add_changed_partitions(&ctx);
        let mut pass = waiting.fetch.read(None).await;
        waiting
            .fetch
            .plan
            .record_follower_progress(&mut pass, unrecorded_positions);

        while !waiting.fetch.can_end_wait(&pass) {
            // The pass can hold a batch in memory, so it is not kept while waiting. Even the end of
            // the wait therefore needs another read.
            let paused_until = pass.paused_until;
            drop(pass);

            let wakeup = next_wakeup(&ctx, &waiting.reader, paused_until, deadline).await;
            waiting.add_changed_partitions(&ctx);

            match wakeup {
                Wakeup::Retry(new_batch) => pass = waiting.fetch.read(new_batch).await,
                Wakeup::EndOfWait => {
                    pass = waiting.fetch.read(None).await;
                    break;
                }
            }
        }

        drop(waiting.registrations);
        waiting.fetch.respond(&ctx, pass).into()
    }

    /// Returns a copy of this fetch that also has the idle partitions that have changed, at the
    /// end. Returns `None` if none has changed.
    fn with_changed_partitions(&self, ctx: &Ctx) -> Option<Self> {
        let context = self.context.with_changed()?;
        let plan = ReadPlan {
            partitions: context.partitions.clone(),
            replicas: replicas(ctx, &self.plan.reader, &context.partitions),
            reader: self.plan.reader.clone(),
            ..self.plan
        };
        Some(Self {
            context,
            plan,
            ..*self
        })
    }

    /// Reads the partitions, on a blocking thread if the disk is needed.
    async fn read(self: &Arc<Self>, new_batch: Option<NewBatch>) -> ReadPass {
        let pass = self.plan.read(new_batch.as_ref(), Blocking::Forbidden);
        if !pass.would_block {
            return pass;
        }

        // Both can hold batches in memory, so they are released before the wait for the disk.
        drop((pass, new_batch));

        let fetch = Arc::clone(self);
        match spawn_blocking(move || fetch.plan.read(None, Blocking::Allowed)).await {
            Ok(pass) if !pass.would_block => pass,
            // The read has panicked, or reports that it would block although it may.
            _ => self.plan.failed(ErrorCode::UnknownServerError),
        }
    }

    /// Counts the results in the counters of the connection. It has counters only if one of its
    /// requests has shown that it belongs to a client.
    fn update_client_counters(&self, ctx: &Ctx, pass: &ReadPass) {
        let Some(counters) = ctx.counters() else {
            return;
        };

        let partitions = self.plan.partitions.iter().zip(&self.plan.replicas);
        for ((partition, replica), result) in partitions.zip(&pass.partitions) {
            let replica = match replica {
                Ok(replica) if result.error == ErrorCode::None => replica,
                _ => {
                    ctx.record_read_error(&partition.key.topic, result.error);
                    continue;
                }
            };

            let (end, isolation) = match self.plan.bound {
                ReadBound::LastStable => {
                    (result.read.last_stable_offset, ClientFlags::READ_COMMITTED)
                }
                _ => (result.read.high_watermark, ClientFlags::READ_UNCOMMITTED),
            };
            let lag = u64::try_from(end.saturating_sub(partition.fetch_offset)).unwrap_or(0);

            counters.record_read(
                replica.id().topic_id,
                (partition.key.index, partition.fetch_offset),
                result.read.records_bytes() as u64,
                lag,
                isolation,
            );
        }
    }

    /// Builds the response from the last pass, and updates quotas, metrics and the session.
    fn respond(&self, ctx: &Ctx, mut pass: ReadPass) -> Body {
        // The fetch quota applies only to consumers.
        if self.plan.reader.is_broker() {
            self.record_traffic(ctx, &pass);
            return self.build_response(ctx, &mut pass);
        }

        let is_within_quota = ctx.try_charge_fetch(pass.bytes);
        if is_within_quota {
            self.record_traffic(ctx, &pass);
        } else {
            // A throttled consumer gets an empty response.
            pass.partitions.clear();
            pass.bytes = 0;
        }

        let body = self.build_response(ctx, &mut pass);
        // The records are already charged to the quota, but not the rest of the response.
        ctx.record_fetched(body.len().saturating_sub(pass.bytes));
        body
    }

    fn record_traffic(&self, ctx: &Ctx, pass: &ReadPass) {
        self.plan.record_metrics(pass);
        self.update_client_counters(ctx, pass);
    }

    /// Updates the session with the results of `pass`, and encodes them.
    fn build_response(&self, ctx: &Ctx, pass: &mut ReadPass) -> Body {
        let session = self.update_session(ctx, &mut pass.partitions);

        let mut leader_endpoints = record_errors_and_leaders(ctx, &self.plan.partitions, pass);
        // Other brokers have these endpoints in their metadata.
        if self.plan.reader.is_broker() {
            leader_endpoints.clear();
        }

        encode(
            ctx.api_version,
            &session,
            &self.plan.partitions,
            &mut pass.partitions,
            &leader_endpoints,
        )
    }

    /// Stores the results in the fetch session, and marks those that the response omits.
    fn update_session(&self, ctx: &Ctx, results: &mut Vec<PartitionResult>) -> SessionResponse {
        let sessions = &ctx.node.fetch.sessions;
        let session = self.context.respond(sessions, results, ctx.monotonic_ms());

        if let Reader::Follower { replica_id, .. } = self.plan.reader {
            // The follower's progress was recorded only for the initial partitions. Those that were
            // added during the wait stay active, so that the next fetch records it.
            let recorded = self.plan.replicas.get(..self.initial_partitions);
            self.context.exclude_idle(FollowerResponse {
                replica_id,
                replicas: recorded.unwrap_or_default(),
                results,
                expiry_ms: self.start_ms + ctx.node.fetch.idle_max_ms,
            });
        }

        session
    }
}

/// A fetch that is registered with its partitions, so that their changes wake it.
struct WaitingFetch {
    /// The partitions wake `reader` until these are dropped.
    registrations: Vec<Registration>,
    reader: Arc<WaitingReader>,
    /// Shared with reads on blocking threads, so it is replaced instead of changed.
    fetch: Arc<Fetch>,
}

impl WaitingFetch {
    fn register(fetch: Arc<Fetch>) -> Self {
        let reader = WaitingReader::new(fetch.plan.bound);
        let registrations = register_reader(&reader, &fetch.plan.replicas);

        // The session wakes the reader in two cases: its next fetch ends a large one, and an idle
        // partition that changes must be added.
        if fetch.is_large() || fetch.context.has_idle() {
            fetch.context.set_waiting_reader(&reader);
        }

        Self {
            registrations,
            reader,
            fetch,
        }
    }

    /// Adds the idle partitions of the session that have changed, and registers with them.
    fn add_changed_partitions(&mut self, ctx: &Ctx) {
        let Some(extended) = self.fetch.with_changed_partitions(ctx) else {
            return;
        };

        let first_added = self.fetch.plan.partitions.len();
        self.fetch = Arc::new(extended);

        let added = self
            .fetch
            .plan
            .replicas
            .get(first_added..)
            .unwrap_or_default();
        self.registrations
            .extend(register_reader(&self.reader, added));
    }
}

/// Reason why a waiting fetch reads its partitions again.
enum Wakeup {
    /// There may be more data. An append may pass its batch, which is then sent from memory.
    Retry(Option<NewBatch>),
    /// The response must be sent, whatever the read returns.
    EndOfWait,
}

/// Waits for a change of a partition, the end of a replication throttle, or the end of the wait.
async fn next_wakeup(
    ctx: &Ctx,
    reader: &Arc<WaitingReader>,
    paused_until: Option<Instant>,
    deadline: Instant,
) -> Wakeup {
    // The end of a replication throttle wakes no reader, so it needs the timer.
    let wake_at = match paused_until {
        Some(until) => until.min(deadline),
        None => deadline,
    };

    tokio::select! {
        biased;
        // Another request of the connection cannot start before this response.
        () = ctx.connection.next_request.waits() => Wakeup::EndOfWait,
        woken = timeout_at(wake_at, reader.woken()) => match woken {
            Ok(new_batch) => Wakeup::Retry(new_batch),
            Err(_) if wake_at < deadline => Wakeup::Retry(None),
            Err(_) => Wakeup::EndOfWait,
        },
    }
}

/// Makes changes of these partitions wake `reader`, until the registrations are dropped.
fn register_reader(
    reader: &Arc<WaitingReader>,
    replicas: &[Result<Arc<Partition>, ErrorCode>],
) -> Vec<Registration> {
    replicas
        .iter()
        .flatten()
        .map(|replica| replica.register_reader(reader))
        .collect()
}

/// Counts the errors, and adds the current leader to the results of partitions that the client must
/// fetch from another broker. Returns the endpoints of these leaders.
fn record_errors_and_leaders(
    ctx: &Ctx,
    partitions: &[FetchPartition],
    pass: &mut ReadPass,
) -> Vec<Endpoint> {
    if !pass.may_have_errors() {
        return Vec::new();
    }

    let mut endpoints = Vec::new();
    for (FetchPartition { key, .. }, result) in partitions.iter().zip(&mut pass.partitions) {
        if result.error == ErrorCode::None {
            continue;
        }

        let failures = &ctx.node.meters.failures;
        failures.record_error(ctx.api_key, result.error);

        if ctx.api_version >= LEADER_HINT_FROM
            && let Some(hint) =
                partition_lookup::hint_after(ctx, result.error, &key.topic, key.index)
        {
            result.current_leader = Some((hint.leader_id, hint.leader_epoch));
            partition_lookup::add_endpoint(&mut endpoints, hint.endpoint);
        }
    }
    endpoints
}

/// Options of the request that apply to all partitions.
struct PlanOptions {
    reader: Reader,
    bound: ReadBound,
    leader_only: bool,
    max_bytes: usize,
}

impl PlanOptions {
    fn of(ctx: &Ctx, request: &FetchRequest) -> Self {
        let reader = reader(ctx, request);
        let bound = match (reader.is_broker(), request.isolation_level) {
            (true, _) => ReadBound::LogEnd,
            (false, READ_COMMITTED) => ReadBound::LastStable,
            (false, _) => ReadBound::HighWatermark,
        };

        let quota_bytes = if reader.is_broker() {
            usize::MAX
        } else {
            ctx.fetched_bytes_max()
        };
        // The response has three limits: that of the request, `fetch.max.bytes` of the broker, and
        // the most that the quota of a consumer allows at once. A negative limit counts as 0.
        let max_bytes =
            usize::try_from(request.max_bytes.min(ctx.node.fetch.bytes_max)).unwrap_or(0);

        Self {
            reader,
            bound,
            leader_only: request.is_from_follower() || ctx.api_version < FOLLOWER_FETCH_FROM,
            max_bytes: max_bytes.min(quota_bytes),
        }
    }

    fn plan(self, ctx: &Ctx, partitions: &Arc<Vec<FetchPartition>>) -> ReadPlan {
        ReadPlan {
            partitions: partitions.clone(),
            replicas: replicas(ctx, &self.reader, partitions),
            reader: self.reader,
            bound: self.bound,
            leader_only: self.leader_only,
            max_bytes: self.max_bytes,
        }
    }
}

/// Returns the replica of each partition, or the reason why the client cannot read it.
fn replicas(
    ctx: &Ctx,
    reader: &Reader,
    partitions: &[FetchPartition],
) -> Vec<Result<Arc<Partition>, ErrorCode>> {
    let image = ctx.node.image.load();
    let has_authorizer = ctx.node.authorizer.is_some();

    let mut replicas = Vec::with_capacity(partitions.len());
    let mut previous_topic = None;
    let mut is_allowed = true;
    for FetchPartition { key, .. } in partitions {
        // Adjacent partitions of a topic share its authorization.
        if has_authorizer && previous_topic != Some(&key.topic) {
            is_allowed = authorize_topic(ctx, &image, reader, &key.topic);
        }
        previous_topic = Some(&key.topic);

        let replica = if is_allowed {
            match &key.topic {
                TopicKey::Name(name) => partition_lookup::by_name(ctx, &image, name, key.index),
                TopicKey::Id(id) => partition_lookup::by_id(ctx, &image, *id, key.index),
            }
        } else {
            Err(ErrorCode::TopicAuthorizationFailed)
        };
        replicas.push(replica);
    }
    replicas
}

/// Returns whether the client may fetch a topic. Consumers need READ on the topic, and brokers need
/// CLUSTER_ACTION on the cluster.
fn authorize_topic(ctx: &Ctx, image: &Image, reader: &Reader, topic: &TopicKey) -> bool {
    if reader.is_broker() {
        return ctx.authorize_cluster(Operation::ClusterAction);
    }

    let may_read = |name: &str| ctx.authorize(Operation::Read, Resource::Topic, name);
    match topic {
        TopicKey::Name(name) => may_read(name),
        TopicKey::Id(id) => match image.topics.by_id(*id) {
            Some(topic) => may_read(&topic.name),
            // An unknown topic id gets its error from the lookup of the partition.
            None => true,
        },
    }
}

fn reader(ctx: &Ctx, request: &FetchRequest) -> Reader {
    if request.is_from_follower() {
        return Reader::Follower {
            replica_id: request.replica_id,
            broker_epoch: request.replica_epoch,
        };
    }
    if request.replica_id == REPAIR_REPLICA_ID {
        return Reader::Repair;
    }

    // Only versions that support a preferred read replica have a rack in the request.
    let may_redirect = ctx.node.fetch.is_rack_aware && !request.rack_id.is_empty();
    Reader::Consumer {
        location: may_redirect.then(|| Location {
            rack: request.rack_id.to_string(),
            listener: ctx.connection.listener.name.clone(),
        }),
    }
}
