//! Client quotas for requests. Usage is recorded when the response is ready. A client that exceeds
//! its quota gets the response immediately, but its connection is muted for the throttle time
//! (KIP-219). Without quotas, none of this code runs.
//!
//! To *charge* a quota is to add an amount to the usage of the client. If that exceeds the quota,
//! the request gets a *throttle*. A request passes through these steps:
//!
//! 1. [`metered`] attaches a [`Usage`] to the request and measures its thread time.
//! 2. The handler charges the quotas that affect its response: those for fetched bytes and for
//!    partition mutations.
//! 3. When the response is ready, `throttle_response` charges the produced bytes and the thread
//!    time, and applies the longest throttle.
//!
//! In Kafka, `request_percentage` is a share of the time of its network and request threads. Ottla
//! has no such dedicated threads: any free thread runs a request, in one go or in pieces between
//! waits. The recorded time is the thread time from parsing the request to the encoded response.
//! Waits for replicas, for the controller and coordinator threads, or for a core that the request
//! has yielded do not count. Unlike in Kafka, most disk waits and socket writes do not count
//! either. One socket write can contain the responses to several requests.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use ottla_base::ErrorCode;
use ottla_base::background::measure_yields;
use ottla_metadata::Problem;
use ottla_quota::{Client, Measured};
use ottla_wire::Next;
use parking_lot::Mutex;

use super::authorizer::Operation;
use super::request_metrics::is_for_replica;
use super::table::{Class, Row};
use super::{Ctx, MaybeReady, Response};

/// One second of thread time in the unit of `request_percentage`.
const PERCENT_PER_SECOND: f64 = 100.0;

/// Starts a request and records its usage if the client may have a quota.
pub fn metered(
    row: &'static Row,
    mut ctx: Ctx,
    request_bytes: usize,
    start: impl FnOnce(&Ctx) -> MaybeReady<Response>,
) -> MaybeReady<Response> {
    // Quotas are looked up by user, so none applies before the authentication.
    if !ctx.node.quotas.is_any_set() || !ctx.connection.principal.is_known() {
        return start(&ctx);
    }

    let usage = Arc::new(Usage::new(request_bytes));
    ctx.usage = Some(usage.clone());

    match usage.run_with_stopwatch(|| start(&ctx)) {
        MaybeReady::Now(response) => {
            MaybeReady::Now(throttle_response(row, &ctx, &usage, response))
        }
        MaybeReady::Later {
            mut future,
            is_exclusive,
        } => {
            // Only the polls are timed, not the waits between them.
            let timed = poll_fn(move |context| {
                let polled = usage.run_with_stopwatch(|| future.poll_unpin(context));
                polled.map(|response| throttle_response(row, &ctx, &usage, response))
            });
            MaybeReady::Later {
                future: timed.boxed(),
                is_exclusive,
            }
        }
    }
}

/// Resources that a request has used so far.
pub struct Usage {
    request_bytes: usize,
    stopwatch: Mutex<Stopwatch>,
    /// `None` unless a quota has throttled the request.
    throttle: Mutex<Option<Throttle>>,
}

/// The longest throttle that any quota has imposed on the request so far.
#[derive(Clone, Copy)]
struct Throttle {
    /// Time at which the throttle ends.
    until_ms: i64,
    cause: ThrottleCause,
}

/// The quota that has imposed a throttle.
#[derive(Clone, Copy)]
enum ThrottleCause {
    /// A quota for bytes or for thread time.
    Rate(Measured),
    /// The partition mutation quota (KIP-599).
    PartitionMutations,
}

/// Thread time of a request that has not been charged to a quota yet.
#[derive(Default)]
struct Stopwatch {
    counted: Duration,
    /// Start of the part of the request that is running now.
    running_since: Option<Instant>,
}

impl Usage {
    fn new(request_bytes: usize) -> Self {
        Self {
            request_bytes,
            stopwatch: Mutex::default(),
            throttle: Mutex::default(),
        }
    }

    /// Runs a part of the request in the task that waits for the response, and measures its thread
    /// time. `work` may call `take_thread_time`, so the start time is stored in the stopwatch.
    fn run_with_stopwatch<R>(&self, work: impl FnOnce() -> R) -> R {
        self.stopwatch.lock().running_since = Some(Instant::now());
        let (result, yielded) = measure_yields(work);

        let mut stopwatch = self.stopwatch.lock();
        if let Some(since) = stopwatch.running_since.take() {
            stopwatch.counted += since.elapsed().saturating_sub(yielded);
        }

        result
    }

    /// Returns the thread time since the last call, in the unit of `request_percentage`. Includes
    /// the part of the request that is running now.
    fn take_thread_time(&self) -> f64 {
        let mut stopwatch = self.stopwatch.lock();
        let mut thread_time = std::mem::take(&mut stopwatch.counted);

        if let Some(since) = stopwatch.running_since {
            let now = Instant::now();
            thread_time += now - since;
            stopwatch.running_since = Some(now);
        }

        thread_time.as_secs_f64() * PERCENT_PER_SECOND
    }

    /// Throttles the request for `wait_ms`, unless another quota already throttles it for longer.
    fn extend_throttle(&self, cause: ThrottleCause, wait_ms: i64, now_ms: i64) {
        let until_ms = now_ms.saturating_add(wait_ms);
        let mut throttle = self.throttle.lock();
        let is_longest = throttle.is_none_or(|current| until_ms > current.until_ms);
        if wait_ms > 0 && is_longest {
            *throttle = Some(Throttle { until_ms, cause });
        }
    }

    fn is_throttled(&self) -> bool {
        self.throttle.lock().is_some()
    }
}

/// Records the usage of the request and throttles the client if it exceeds its quota.
fn throttle_response(row: &Row, ctx: &Ctx, usage: &Usage, mut response: Response) -> Response {
    let now_ms = ctx.now_ms();

    match response.then {
        Next::Continue => {}
        // The controller has throttled a forwarded request.
        Next::Mute(wait_ms) => {
            let cause = ThrottleCause::Rate(Measured::RequestTime);
            usage.extend_throttle(cause, wait_ms as i64, now_ms);
        }
        Next::Close(_) => return response,
    }

    charge_request(row, ctx, usage, &response, now_ms);

    let throttle = *usage.throttle.lock();
    if let Some(throttle) = throttle {
        apply_throttle(row, ctx, throttle, &mut response, now_ms);
    }
    response
}

/// Charges the quotas for the produced bytes and for the thread time of a request.
fn charge_request(row: &Row, ctx: &Ctx, usage: &Usage, response: &Response, now_ms: i64) {
    if row.class == Class::Produce {
        let bytes = usage.request_bytes as f64;
        ctx.charge(usage, Measured::ProducedBytes, bytes, now_ms);
    }

    // Other nodes are exempt from quotas, so their thread time is only reported in the metrics.
    if is_from_node(row, ctx) {
        let thread_time = usage.take_thread_time();
        ctx.node.quotas.record_exempt_time(thread_time, now_ms);
        return;
    }

    // A request without a response, such as Produce with acks=0, is not charged for its time.
    let has_response = response.body.is_some();
    // The Fetch handler charges the time itself, because throttled consumers get no records.
    let is_charged_by_handler = row.class == Class::Fetch;
    if has_response && !is_charged_by_handler {
        ctx.charge_thread_time(usage, now_ms);
    }
}

/// Writes the remaining throttle time into the response, and mutes the connection for that long.
/// Does nothing if the throttle has already ended.
fn apply_throttle(row: &Row, ctx: &Ctx, throttle: Throttle, response: &mut Response, now_ms: i64) {
    let wait_ms = throttle.until_ms - now_ms;
    if wait_ms <= 0 {
        return;
    }
    let throttle_ms = wait_ms.unsigned_abs();

    if let ThrottleCause::Rate(measured) = throttle.cause {
        ctx.node
            .quotas
            .record_throttle(measured, ctx.quota_client(), wait_ms, now_ms);
    }
    ctx.node.meters.failures.record_throttled(row, throttle_ms);
    ctx.record_throttle(row, throttle_ms);

    if let Some(body) = &mut response.body {
        let field_ms = i32::try_from(throttle_ms).unwrap_or(i32::MAX);
        row.throttle_field.set(body, ctx.api_version, field_ms);
    }
    response.then = Next::Mute(throttle_ms);
}

/// Returns whether another node has sent the request. Client quotas do not apply to nodes.
fn is_from_node(row: &Row, ctx: &Ctx) -> bool {
    (row.class == Class::Peer || is_for_replica(row, &ctx.connection))
        && ctx.allows_on_cluster(Operation::ClusterAction)
}

impl Ctx {
    /// Returns the client as quotas identify it. The user is the principal without its type.
    fn quota_client(&self) -> Client<'_> {
        let principal: &str = &self.connection.principal;
        let user = match principal.split_once(':') {
            Some((_, name)) => name,
            None => principal,
        };

        Client {
            user,
            client_id: self.client_id(),
        }
    }

    /// Runs a part of the request in a different task than the one that waits for the response, and
    /// records its thread time. The start time is kept in a local variable, because the waiting
    /// task may use the one in the stopwatch at the same time.
    pub(super) fn run_timed<R>(&self, work: impl FnOnce() -> R) -> R {
        let Some(usage) = &self.usage else {
            return work();
        };

        let started = Instant::now();
        let (result, yielded) = measure_yields(work);
        usage.stopwatch.lock().counted += started.elapsed().saturating_sub(yielded);
        result
    }

    /// Records an amount, and extends the throttle time of the request if it exceeds the quota.
    fn charge(&self, usage: &Usage, measured: Measured, amount: f64, now_ms: i64) {
        let quotas = &self.node.quotas;
        let wait_ms = quotas.record(measured, self.quota_client(), amount, now_ms);
        usage.extend_throttle(ThrottleCause::Rate(measured), wait_ms, now_ms);
    }

    fn charge_thread_time(&self, usage: &Usage, now_ms: i64) {
        let thread_time = usage.take_thread_time();
        self.charge(usage, Measured::RequestTime, thread_time, now_ms);
    }
}

// The quota for fetched bytes.
impl Ctx {
    /// Returns the maximum response size for a consumer. A larger response would only cause a
    /// longer throttle time.
    pub fn fetched_bytes_max(&self) -> usize {
        if self.usage.is_none() {
            return usize::MAX;
        }

        let quotas = &self.node.quotas;
        match quotas.burst_max(Measured::FetchedBytes, self.quota_client()) {
            Some(bytes) => bytes as usize,
            None => usize::MAX,
        }
    }

    /// Charges the quotas of a consumer for this many bytes of records. Returns false if it is
    /// throttled. It then gets no records, and they do not count.
    pub fn try_charge_fetch(&self, bytes: usize) -> bool {
        let Some(usage) = &self.usage else {
            return true;
        };

        if bytes <= self.fetched_bytes_max() {
            return self.charge_fetch_unless_throttled(usage, bytes);
        }

        // The first batch of a response is sent whole, so it can be larger than the quota ever
        // allows, and the consumer would never get past it. Such a batch is therefore sent if the
        // quota is not exceeded yet, which a charge of 0 bytes tests. Its size is recorded
        // afterwards.
        let is_within_quota = self.charge_fetch_unless_throttled(usage, 0);
        if is_within_quota {
            self.record_fetched(bytes);
        }
        is_within_quota
    }

    /// Charges the thread time and the bytes of a fetch. If the request is then throttled, refunds
    /// the bytes, because the records are not sent, and returns false.
    fn charge_fetch_unless_throttled(&self, usage: &Usage, bytes: usize) -> bool {
        let now_ms = self.now_ms();
        self.charge_thread_time(usage, now_ms);
        self.charge(usage, Measured::FetchedBytes, bytes as f64, now_ms);

        if usage.is_throttled() {
            self.refund_fetched(bytes, now_ms);
            return false;
        }
        true
    }

    /// Records bytes that are sent to a consumer regardless of its quota. If they exceed the quota,
    /// the consumer is throttled afterwards.
    pub fn record_fetched(&self, bytes: usize) {
        let Some(usage) = &self.usage else { return };

        let was_throttled = usage.is_throttled();
        let now_ms = self.now_ms();
        self.charge(usage, Measured::FetchedBytes, bytes as f64, now_ms);

        // A throttled consumer gets responses without records, which still have a size. If that
        // size counted, the retries alone could keep the consumer above a small quota.
        if was_throttled {
            self.refund_fetched(bytes, now_ms);
        }
    }

    /// Removes bytes from the usage of the client. A throttle that they have caused remains.
    fn refund_fetched(&self, bytes: usize, now_ms: i64) {
        let quotas = &self.node.quotas;
        quotas.revert(
            Measured::FetchedBytes,
            self.quota_client(),
            bytes as f64,
            now_ms,
        );
    }
}

// The quota for partition mutations.
impl Ctx {
    /// Charges the quota for creating or deleting this many partitions. If it is exhausted, charges
    /// nothing and returns the milliseconds until mutations are possible again.
    pub fn try_charge_mutations(&self, partitions: usize) -> Result<(), i64> {
        if self.usage.is_none() {
            return Ok(());
        }

        let quotas = &self.node.quotas;
        quotas.change_partitions(self.quota_client(), partitions, self.now_ms())
    }

    /// Charges the quota for creating or deleting this many partitions, even if it is exhausted.
    /// Returns the throttle time in milliseconds.
    fn charge_mutations(&self, partitions: usize, now_ms: i64) -> i64 {
        let quotas = &self.node.quotas;
        quotas.record_partition_changes(self.quota_client(), partitions, now_ms)
    }

    /// Returns the partition mutation quota for a request. From version `strict_from` on, changes
    /// that exceed it are rejected. Older clients do not know THROTTLING_QUOTA_EXCEEDED, so their
    /// changes are applied, and they are throttled afterwards.
    pub fn mutation_quota(&self, strict_from: i16) -> PartitionMutationQuota {
        PartitionMutationQuota {
            ctx: self.clone(),
            is_strict: self.api_version >= strict_from,
        }
    }
}

/// Partition mutation quota, checked before partitions are created or deleted (KIP-599).
pub struct PartitionMutationQuota {
    ctx: Ctx,
    is_strict: bool,
}

impl PartitionMutationQuota {
    /// Charges the quota for this many partitions. If it is exhausted, the client is throttled. A
    /// strict quota also rejects the change.
    pub fn permit(&self, partitions: usize) -> Result<(), Problem> {
        let Some(usage) = &self.ctx.usage else {
            return Ok(());
        };
        let now_ms = self.ctx.now_ms();

        if !self.is_strict {
            let wait_ms = self.ctx.charge_mutations(partitions, now_ms);
            usage.extend_throttle(ThrottleCause::PartitionMutations, wait_ms, now_ms);
            return Ok(());
        }

        if let Err(wait_ms) = self.ctx.try_charge_mutations(partitions) {
            usage.extend_throttle(ThrottleCause::PartitionMutations, wait_ms, now_ms);
            return Err(Problem::new(
                ErrorCode::ThrottlingQuotaExceeded,
                "The throttling quota has been exceeded.",
            ));
        }

        Ok(())
    }
}
