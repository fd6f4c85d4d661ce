//! ShareFetch, versions 1-2 (KIP-932): acquires records for a member of a share group. No other
//! member gets them while the acquisition lock is held.
//!
//! The request can contain acknowledgements of earlier records, which are applied first. The
//! response contains their results. Like Fetch, it waits until there is enough data. The records
//! stay in the segment files until they are sent.
//!
//! Version 2 adds limits by records instead of batches (KIP-1206) and the renewal of acquisition
//! locks (KIP-1222).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_activity::ClientFlags;
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_replica::share::ShareSettings;
use ottla_storage::Blocking;
use ottla_wire::messages::share_fetch::ShareFetchRequest;
use ottla_wire::{Body, TopicKey};
use tokio::time::{Instant, sleep};

use super::acknowledgements::{Acknowledged, Acknowledger};
use super::member::{member, settings};
use super::sessions::{FINAL_EPOCH, Member, PartitionResult, SessionRequest};
use super::share_fetch_read::{Acquisition, BATCH_OPTIMIZED, Limits, Plan, RECORD_LIMIT};
use super::share_fetch_response::{FetchedShare, ShareFetchResponseData, encode};
use crate::data::partition_lookup;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: ShareFetchRequest) -> MaybeReady<Body> {
    let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
    let wait = Duration::from_millis(wait_ms);

    match Fetch::begin(ctx, request) {
        Ok(fetch) => fetch.respond(wait),
        // Delay the error, because the member retries immediately.
        Err(error @ ErrorCode::ShareSessionLimitReached) => MaybeReady::later(async move {
            sleep(wait).await;
            refused(error)
        }),
        Err(error) => MaybeReady::Now(refused(error)),
    }
}

fn refused(error: ErrorCode) -> Body {
    let lock_duration_ms = 0;
    encode(ShareFetchResponseData::new(error, lock_duration_ms))
}

/// A share fetch in progress.
struct Fetch {
    ctx: Ctx,
    member: Member,
    epoch: i32,
    settings: ShareSettings,
    /// The partitions to read, and the limits of the request.
    plan: Arc<Plan>,
    /// Completes when the acknowledgements of the request are persisted; `None` if it has none.
    acknowledged: Option<BoxFuture<'static, Vec<Acknowledged>>>,
}

impl Fetch {
    /// Validates the request, updates the session, and applies the acknowledgements.
    fn begin(ctx: &Ctx, mut request: ShareFetchRequest) -> Result<Self, ErrorCode> {
        let member = member(ctx, request.group_id.take(), request.member_id.take())?;
        // A request that renews acquisition locks cannot also fetch records (KIP-1222).
        if request.is_renew_ack && wants_records(&request) {
            return Err(ErrorCode::InvalidRequest);
        }
        if !matches!(request.share_acquire_mode, BATCH_OPTIMIZED | RECORD_LIMIT) {
            return Err(ErrorCode::InvalidRequest);
        }

        let epoch = request.share_session_epoch;
        let session = session_request(&request);
        let has_acknowledgements = session.has_acknowledgements;
        let partitions = ctx.node.shares.fetch(&ctx.connection, &member, session)?;

        let settings = settings(ctx, &member.group_id);
        let acknowledged = if has_acknowledgements {
            let acknowledger = Acknowledger {
                ctx,
                member: &member,
                settings: &settings,
                is_renewal: request.is_renew_ack,
            };
            Some(acknowledger.apply(&request.topics).boxed())
        } else {
            None
        };

        // A request that renews acquisition locks fetches no records.
        let plan = if request.is_renew_ack {
            Plan::default()
        } else {
            let limits = Limits::of(ctx, &request);
            Plan::new(ctx, &member, &settings, &limits, partitions)
        };

        Ok(Self {
            ctx: ctx.clone(),
            member,
            epoch,
            settings,
            plan: Arc::new(plan),
            acknowledged,
        })
    }

    /// Responds at once if possible. Otherwise waits for the acknowledgements, and up to `wait` for
    /// records.
    fn respond(mut self, wait: Duration) -> MaybeReady<Body> {
        let acknowledged = self.acknowledged.take();
        if acknowledged.is_none()
            && let Some(fetched) = self.acquire_now(wait)
        {
            return MaybeReady::Now(self.finish(fetched, Vec::new()));
        }

        let deadline = Instant::now() + wait;
        MaybeReady::later(async move {
            // Wait for the acknowledgements first. Acquisition locks expire a fixed time after the
            // records are acquired, so a slow write would use up the member's processing time.
            let acknowledged = match acknowledged {
                Some(acknowledged) => acknowledged.await,
                None => Vec::new(),
            };
            let fetched = self
                .plan
                .wait(&self.settings, &self.ctx.node.clock, deadline)
                .await;
            self.finish(fetched, acknowledged)
        })
    }

    /// Acquires the records if that needs neither disk I/O nor waiting for more data. If `wait` is
    /// zero, any amount of data is enough.
    fn acquire_now(&self, wait: Duration) -> Option<Vec<(TopicIdPartition, FetchedShare)>> {
        let pass = self.plan.read(&self.settings, Blocking::Forbidden)?;

        let now_ms = self.ctx.monotonic_ms();
        match self
            .plan
            .acquire(pass, &self.settings, now_ms, wait.is_zero())
        {
            Acquisition::Done(fetched) => Some(fetched),
            // There is less than `min_bytes`, or other members have acquired the records first.
            Acquisition::TooLittle | Acquisition::TakenByOthers => None,
        }
    }

    /// Builds the response from the partitions that the session includes, and closes the session
    /// after its last request.
    fn finish(
        self,
        fetched: Vec<(TopicIdPartition, FetchedShare)>,
        acknowledged: Vec<Acknowledged>,
    ) -> Body {
        let shares = &self.ctx.node.shares;
        let results: Vec<_> = fetched
            .iter()
            .map(|(id, partition)| (*id, partition_result(partition)))
            .collect();

        // After a session error, the response has no records but still reports the
        // acknowledgements.
        let is_included = shares.record_results(&self.member, self.epoch, &results);
        let (error, is_included) = match is_included {
            Ok(is_included) => (ErrorCode::None, is_included),
            Err(error) => (error, vec![false; fetched.len()]),
        };

        if self.epoch == FINAL_EPOCH {
            shares.close(&self.member);
        }

        let mut response = ShareFetchResponseData::new(error, self.settings.lock_duration_ms);
        for ((id, partition), is_included) in fetched.into_iter().zip(is_included) {
            if is_included {
                self.add_partition(&mut response, id, partition);
            }
        }
        for result in acknowledged {
            response.acknowledge(result);
        }

        let body = encode(response);
        self.ctx.record_fetched(body.len());
        body
    }

    /// Adds a partition to the response, and records the read in the activity of the client.
    fn add_partition(
        &self,
        response: &mut ShareFetchResponseData,
        id: TopicIdPartition,
        mut partition: FetchedShare,
    ) {
        let key = TopicKey::Id(id.topic_id);
        if partition.error != ErrorCode::None {
            self.ctx.record_read_error(&key, partition.error);
        } else if let Some(counters) = self.ctx.counters() {
            // A share fetch has no fetch offset of its own.
            let fetch_offset = 0;
            let lag = 0;
            counters.record_read(
                id.topic_id,
                (id.partition, fetch_offset),
                partition.records_bytes() as u64,
                lag,
                ClientFlags::SHARE_GROUP,
            );
        }

        // If this broker is not the leader, name the current one, so that the client needs no
        // Metadata request.
        if let Some(hint) =
            partition_lookup::hint_after(&self.ctx, partition.error, &key, id.partition)
        {
            partition.current_leader = (hint.leader_id, hint.leader_epoch);
            partition_lookup::add_endpoint(&mut response.node_endpoints, hint.endpoint);
        }

        response.add(id, partition);
    }
}

fn partition_result(partition: &FetchedShare) -> PartitionResult {
    PartitionResult {
        has_records: partition.records_bytes() > 0,
        is_error: partition.error != ErrorCode::None,
    }
}

/// Returns whether the request asks for records and does not only renew acquisition locks.
fn wants_records(request: &ShareFetchRequest) -> bool {
    let limits = [
        request.max_bytes,
        request.min_bytes,
        request.max_records,
        request.max_wait_ms,
    ];
    limits.iter().any(|limit| *limit != 0)
}

fn session_request(request: &ShareFetchRequest) -> SessionRequest {
    let id = |topic_id, partition| TopicIdPartition {
        topic_id,
        partition,
    };
    let added = request.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| id(topic.topic_id, partition.partition_index))
    });
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| id(topic.topic_id, *partition))
    });
    let has_acknowledgements = request
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .any(|partition| !partition.acknowledgement_batches.is_empty());

    SessionRequest {
        epoch: request.share_session_epoch,
        added: added.collect(),
        forgotten: forgotten.collect(),
        has_acknowledgements,
    }
}
