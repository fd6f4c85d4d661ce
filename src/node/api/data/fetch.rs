//! Fetch, versions 4-18: sends ranges of segment files to the socket. Only short ranges are read
//! into memory.
//!
//! A fetch with enough data gets an immediate response. Otherwise it waits for more data, an error,
//! or its timeout. A waiting fetch is registered with each of its partitions and does not poll. It
//! also ends when the client sends a request other than Produce or Fetch, because that request
//! waits for the response. After a failover, consumers need Metadata without delay.
//!
//! A fetch takes these steps:
//!
//! 1. `fetch_session` determines the partitions that the fetch must read, and `ReplicaLookup` finds
//!    their replicas.
//! 2. `Fetch::run` reads them without waiting for a disk. Such a read is a *pass* (see
//!    `fetch_read`).
//! 3. If that pass is not sufficient, `Fetch::wait` repeats it for the partitions that change.
//! 4. `Fetch::respond` updates the quota, the metrics and the session, and `fetch_response` encodes
//!    the results.
//!
//! The fetch offsets of a follower are its *progress*. The leader records it once for each request
//! and partition: after the first pass, or after the second one if the partition needs the disk.
//!
//! Ottla deviates from Kafka in these points:
//!
//! - A waiting fetch overlaps with later Produce and Fetch requests of its connection, unless it is
//!   incremental or has more than `OVERLAPPING_PARTITIONS_MAX` partitions.
//! - A fetch skips the *idle* partitions of its session, in which the client has everything (see
//!   `fetch_session`). If an idle partition changes while the fetch waits, the fetch reads it.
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
use ottla_metadata::image::Topic;
use ottla_replica::{Partition, REPAIR_REPLICA_ID};
use ottla_storage::{Blocking, ReadBound};
use ottla_tasks::spawn_blocking;
use ottla_wire::messages::FetchRequest;
use ottla_wire::{Body, PartitionKey, TopicKey};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use super::fetch_read::{FindReplica, Location, PartitionRead, ReadPass, ReadPlan, Reader};
use super::fetch_response::encode;
use super::fetch_session::{self, FetchStart, NO_SESSION, SessionResponse, SessionUse};
use super::fetch_session_cache::{FetchSessionCache, SessionStats};
use super::partition_lookup;
use crate::authorizer::{Authorizer, Operation, Resource};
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
/// holds some hundred bytes per partition.
const OVERLAPPING_PARTITIONS_MAX: usize = 64;
/// Time after which the next fetch reads the idle partitions of its session too. It is shorter than
/// a sample of the client activity, which lists the topics that a consumer has read.
const IDLE_MAX_MS: i64 = 3000;
/// The only `replica.selector.class` that is part of Kafka.
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// State shared by all fetches of a node.
pub struct FetchState {
    sessions: FetchSessionCache,
    /// `fetch.max.bytes`: maximum size of a response.
    bytes_max: i32,
    /// Whether consumers are redirected to replicas in their rack.
    is_rack_aware: bool,
    /// How long fetches may skip an idle partition: at most a tenth of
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
            idle_max_ms: IDLE_MAX_MS.min(config.get(keys::REPLICA_LAG_TIME_MAX_MS) / 10),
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

    let mut plan = empty_plan(ctx, &request);
    classify_connection(ctx, &request, &plan.reader);

    let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
    let start = FetchStart {
        peer_addr: ctx.connection.peer_addr,
        acl_version: ctx.node.authorizer.as_ref().map_or(0, Authorizer::version),
        now_ms: ctx.monotonic_ms(),
        idle_max_ms: ctx.node.fetch.idle_max_ms,
    };

    let sessions = &ctx.node.fetch.sessions;
    let image = ctx.node.image.load();
    let mut replicas = ReplicaLookup::new(ctx, &image, &plan.reader);
    match fetch_session::open(sessions, request, start, &mut plan, &mut replicas) {
        Ok(session) => Fetch { session, plan }.run(ctx, wait_ms),
        Err(error) => MaybeReady::Now(session_error(ctx, error)),
    }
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
    encode(ctx.api_version, &session, [], &[]).into()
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
    session: SessionUse,
    plan: ReadPlan,
}

impl Fetch {
    /// Responds at once if the first read is sufficient, and otherwise waits.
    fn run(mut self, ctx: &Ctx, mut wait_ms: u64) -> MaybeReady<Response> {
        // The first read runs on a thread that serves many connections, so it must not wait for a
        // disk.
        let mut pass = self.plan.read(Blocking::Forbidden);
        self.plan.record_follower_progress(&mut pass);

        // A download may take longer than the client's wait, and has its own limit.
        if pass.awaits_remote {
            wait_ms = wait_ms.max(remote_wait_ms(ctx));
        }

        if !pass.would_block && (wait_ms == 0 || self.is_sufficient(&pass)) {
            return MaybeReady::Now(self.respond(ctx, &pass).into());
        }

        // The next fetch of a session needs the session, so it must start after this response.
        let is_exclusive =
            self.is_incremental() || self.plan.partitions.len() > OVERLAPPING_PARTITIONS_MAX;
        let deadline = Instant::now() + Duration::from_millis(wait_ms);

        if !self.is_incremental() {
            self.plan.release_request();
        }
        let response = self.wait(ctx.clone(), pass, deadline);
        if is_exclusive {
            MaybeReady::exclusive(response)
        } else {
            MaybeReady::later(response)
        }
    }

    fn is_incremental(&self) -> bool {
        matches!(self.session, SessionUse::Continue(_))
    }

    /// Returns whether `pass` is a sufficient response: it has enough records, or waiting is of no
    /// use.
    fn is_sufficient(&self, pass: &ReadPass) -> bool {
        // Without partitions, nothing could wake the fetch. Idle partitions can, when they change.
        let has_no_partitions = self.plan.partitions.is_empty() && !self.is_incremental();
        if has_no_partitions || pass.must_respond {
            return true;
        }

        // A fetch waits for a download even if `min_bytes` is 0.
        let required_bytes = if pass.awaits_remote {
            self.plan.min_bytes.max(1)
        } else {
            self.plan.min_bytes
        };
        pass.bytes >= required_bytes
    }

    /// Continues after the first pass until there is enough data or the deadline passes, and
    /// responds.
    async fn wait(mut self, ctx: Ctx, mut pass: ReadPass, deadline: Instant) -> Response {
        let mut wakeup = Wakeup::Retry;
        loop {
            if pass.would_block {
                // The read fails if it has panicked, or if the node is stopping.
                let Some(completed) = self.read_from_disk().await else {
                    return Response::close("failed to read the partitions of a fetch");
                };
                (self, pass) = completed;
                self.plan.record_follower_progress(&mut pass);
            }

            if wakeup == Wakeup::EndOfWait || self.is_sufficient(&pass) {
                return self.respond(&ctx, &pass).into();
            }

            self.plan.discard_records();
            self.plan.watch();
            wakeup = self.next_wakeup(&ctx, pass.paused_until, deadline).await;

            self.apply_changes(&ctx);
            pass = self.plan.read(Blocking::Forbidden);
        }
    }

    /// Waits until a partition changes, a replication throttle ends, or the wait is over.
    async fn next_wakeup(
        &mut self,
        ctx: &Ctx,
        paused_until: Option<Instant>,
        deadline: Instant,
    ) -> Wakeup {
        // The end of a replication throttle changes no partition, so it needs the timer.
        let wake_at = match paused_until {
            Some(until) => until.min(deadline),
            None => deadline,
        };

        tokio::select! {
            biased;
            // Another request of the connection cannot start before this response.
            () = ctx.connection.next_request.waits() => return Wakeup::EndOfWait,
            () = self.session.removed() => return Wakeup::EndOfWait,
            _ = timeout_at(wake_at, self.plan.watcher().ready()) => {}
        }

        // With many busy partitions, the watcher may be ready each time. The task then neither
        // yields nor runs a timer.
        consume_budget().await;
        if Instant::now() < deadline {
            Wakeup::Retry
        } else {
            Wakeup::EndOfWait
        }
    }

    fn apply_changes(&mut self, ctx: &Ctx) {
        let image = ctx.node.image.load();
        let mut replicas = ReplicaLookup::new(ctx, &image, &self.plan.reader);
        self.session.apply_changes(&mut self.plan, &mut replicas);
    }

    /// Repeats the last pass on a thread that may block.
    async fn read_from_disk(mut self) -> Option<(Self, ReadPass)> {
        self.plan.discard_records();

        let read = move || {
            let pass = self.plan.read(Blocking::Allowed);
            (self, pass)
        };
        spawn_blocking(read).await.ok()
    }

    /// Counts the results in the counters of the connection. It has counters only if one of its
    /// requests has shown that it belongs to a client.
    fn update_client_counters(&self, ctx: &Ctx) {
        let Some(counters) = ctx.counters() else {
            return;
        };

        for read in &self.plan.partitions {
            let partition = &read.request;
            let result = &read.result;
            let replica = match &read.replica {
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
    fn respond(self, ctx: &Ctx, pass: &ReadPass) -> Body {
        // The fetch quota applies only to consumers.
        if self.plan.reader.is_broker() {
            return self.build_response(ctx, pass);
        }

        let is_within_quota = ctx.try_charge_fetch(pass.bytes);
        let (body, charged_bytes) = if is_within_quota {
            (self.build_response(ctx, pass), pass.bytes)
        } else {
            (self.build_throttled_response(ctx), 0)
        };

        // The records are already charged to the quota, but not the rest of the response.
        ctx.record_fetched(body.len().saturating_sub(charged_bytes));
        body
    }

    /// Updates the metrics and the session with the results, and encodes them.
    fn build_response(mut self, ctx: &Ctx, pass: &ReadPass) -> Body {
        self.plan.record_metrics();
        self.update_client_counters(ctx);

        let session = SessionResponse {
            error: ErrorCode::None,
            session_id: self
                .session
                .finish(&ctx.node.fetch.sessions, &mut self.plan),
        };

        let mut leader_endpoints = Vec::new();
        if pass.may_have_errors() {
            leader_endpoints = record_errors_and_leaders(ctx, &mut self.plan.partitions);
        }
        // Other brokers have these endpoints in their metadata.
        if self.plan.reader.is_broker() {
            leader_endpoints.clear();
        }

        let reads = self.plan.partitions.iter_mut();
        let results = reads.map(|read| (&read.request.key, &mut read.result));
        encode(ctx.api_version, &session, results, &leader_endpoints)
    }

    /// Returns a response without partitions.
    fn build_throttled_response(self, ctx: &Ctx) -> Body {
        let sessions = &ctx.node.fetch.sessions;
        let session = SessionResponse {
            error: ErrorCode::None,
            session_id: self.session.finish_without_results(sessions, self.plan),
        };
        encode(ctx.api_version, &session, [], &[])
    }
}

/// Reason why a waiting fetch reads its partitions again.
#[derive(PartialEq, Eq)]
enum Wakeup {
    /// There may be more data.
    Retry,
    /// The response must be sent, whatever the read returns.
    EndOfWait,
}

/// Counts the errors, and adds the current leader to the results of partitions that the client must
/// fetch from another broker. Returns the endpoints of these leaders.
fn record_errors_and_leaders(ctx: &Ctx, reads: &mut [PartitionRead]) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for read in reads {
        let key = &read.request.key;
        let result = &mut read.result;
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

/// Returns a plan with the options of the request, and without partitions.
fn empty_plan(ctx: &Ctx, request: &FetchRequest) -> ReadPlan {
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
    // The response has three limits: that of the request, `fetch.max.bytes` of the broker, and the
    // most that the quota of a consumer allows at once. A negative limit counts as 0.
    let max_bytes = usize::try_from(request.max_bytes.min(ctx.node.fetch.bytes_max)).unwrap_or(0);
    let max_bytes = max_bytes.min(quota_bytes);

    // A minimum above the maximum size could not be reached, and every fetch would wait for its
    // timeout.
    let min_bytes = usize::try_from(request.min_bytes).unwrap_or(0);

    ReadPlan {
        partitions: Vec::new(),
        reader,
        bound,
        leader_only: request.is_from_follower() || ctx.api_version < FOLLOWER_FETCH_FROM,
        max_bytes,
        min_bytes: min_bytes.min(max_bytes),
        watcher: None,
    }
}

/// Finds the replicas of a fetch. Adjacent partitions of a topic share its lookup.
struct ReplicaLookup<'a> {
    ctx: &'a Ctx,
    image: &'a Image,
    is_broker: bool,
    previous: Option<(TopicKey, Result<&'a Topic, ErrorCode>)>,
}

impl<'a> ReplicaLookup<'a> {
    fn new(ctx: &'a Ctx, image: &'a Image, reader: &Reader) -> Self {
        Self {
            ctx,
            image,
            is_broker: reader.is_broker(),
            previous: None,
        }
    }

    /// Returns a topic if the client may fetch it. Consumers need READ on the topic, and brokers
    /// need CLUSTER_ACTION on the cluster.
    fn find_topic(&self, key: &TopicKey) -> Result<&'a Topic, ErrorCode> {
        let topics = &self.image.topics;
        let topic = match key {
            TopicKey::Name(name) => topics
                .by_name(name)
                .ok_or(ErrorCode::UnknownTopicOrPartition),
            TopicKey::Id(id) => topics.by_id(*id).ok_or(ErrorCode::UnknownTopicId),
        };

        let may_read = |name: &str| self.ctx.authorize(Operation::Read, Resource::Topic, name);
        let is_allowed = match (key, topic) {
            _ if self.is_broker => self.ctx.authorize_cluster(Operation::ClusterAction),
            (TopicKey::Name(name), _) => may_read(name),
            (TopicKey::Id(_), Ok(topic)) => may_read(&topic.name),
            (TopicKey::Id(_), Err(unknown)) => return Err(unknown),
        };

        if !is_allowed {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        topic.map(|topic| &**topic)
    }
}

impl FindReplica for ReplicaLookup<'_> {
    fn find(&mut self, key: &PartitionKey) -> Result<Arc<Partition>, ErrorCode> {
        let topic = match &self.previous {
            Some((previous, topic)) if *previous == key.topic => *topic,
            _ => {
                let topic = self.find_topic(&key.topic);
                self.previous = Some((key.topic.clone(), topic));
                topic
            }
        };
        partition_lookup::of_topic(self.ctx, topic?, key.index)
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
