//! DescribeRepairs and AlterRepairs: the requests of `ottla scrub`, `ottla repair` and
//! `ottla tier status`. Only Ottla has them; [`ottla_wire::repair`] defines their format.
//!
//! - The *scrubber* reads the logs to find *damage*: offset ranges whose records are not intact. A
//!   *pass* is one background run over a log directory. Operators can also request a scrub.
//! - The broker *repairs* damage from other replicas. If none has an intact copy, the range is
//!   *lost*, and an operator can *accept the loss*, which drops the range.
//! - A *quarantined* file is a segment file that the broker has taken out of its log.
//! - A *stall* is a follower that repeats the same step of replication without progress.
//!
//! DescribeRepairs requires Describe on the cluster, and omits the topics that the client may not
//! describe. A client with ClusterAction gets everything: it is another node, whose console filters
//! the response for its user. AlterRepairs requires Alter on the cluster. To accept a loss, it also
//! requires Delete on the topic, like DeleteRecords.

use std::ops::Range;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_replica::StallCause;
use ottla_replica::scrub::RequestedScrub;
use ottla_wire::repair::{
    self, Action, DAMAGED_RANGES_MAX, Damage, DamageState, Finding, Offsets, QUARANTINED_FILES_MAX,
    QuarantinedFile, STALLS_MAX, Scrub, Stall, Status,
};

use crate::authorizer::{Operation, Resource};
use crate::cpu_permits::Pool;
use crate::data::describe_log_dirs::described_path;
use crate::{Ctx, MaybeReady, Response};

/// Handles both requests. AlterRepairs performs its action, and then responds like DescribeRepairs.
pub(crate) fn handle(ctx: Ctx, body: &[u8]) -> MaybeReady<Response> {
    // Only other nodes have this permission. They get the state of all topics.
    let is_node = ctx.allows_on_cluster(Operation::ClusterAction);
    let action = match admit(&ctx, body, is_node) {
        Ok(action) => action,
        Err(error) => return MaybeReady::Now(respond(&ctx, error, &Status::default())),
    };

    MaybeReady::exclusive(async move {
        let work = move |ctx: &Ctx| perform_and_describe(ctx, action, is_node);
        let response = ctx.run_with_permit(Pool::General, work).await;
        response.unwrap_or_else(|| Response::close("request handler was cancelled"))
    })
}

/// Authorizes a request. Returns the action of AlterRepairs, or `None` for DescribeRepairs.
fn admit(ctx: &Ctx, body: &[u8], is_node: bool) -> Result<Option<Action>, ErrorCode> {
    if ctx.api_key == repair::ALTER_KEY {
        let action = authorized_action(ctx, body)?;
        return Ok(Some(action));
    }

    if !is_node && !ctx.authorize_cluster(Operation::Describe) {
        return Err(ErrorCode::ClusterAuthorizationFailed);
    }
    Ok(None)
}

/// Decodes the action of an AlterRepairs request, and checks the permissions for it.
fn authorized_action(ctx: &Ctx, body: &[u8]) -> Result<Action, ErrorCode> {
    if !ctx.authorize_cluster(Operation::Alter) {
        return Err(ErrorCode::ClusterAuthorizationFailed);
    }

    let action = repair::decode_action(body).ok_or(ErrorCode::InvalidRequest)?;
    if let Action::AcceptLoss(lost) = &action
        && !ctx.authorize(Operation::Delete, Resource::Topic, &lost.topic)
    {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }

    Ok(action)
}

fn perform_and_describe(ctx: &Ctx, action: Option<Action>, is_node: bool) -> Response {
    let result = match action {
        Some(action) => perform(ctx, action),
        None => Ok(()),
    };

    match result {
        Ok(()) => respond(ctx, ErrorCode::None, &status(ctx, is_node)),
        Err(error) => respond(ctx, error, &Status::default()),
    }
}

fn perform(ctx: &Ctx, action: Action) -> Result<(), ErrorCode> {
    match action {
        Action::Scrub { topics } => {
            ctx.node.scrubber.request(topics.into_iter().collect());
            Ok(())
        }
        Action::AcceptLoss(lost) => accept_loss(ctx, &lost),
    }
}

/// Accepts the loss of a range of records. It must equal a range that is reported as lost, so that
/// no more is dropped than the operator has confirmed.
fn accept_loss(ctx: &Ctx, lost: &Offsets) -> Result<(), ErrorCode> {
    let Some(partition) = ctx.node.replicas.by_name(&lost.topic, lost.partition) else {
        return Err(ErrorCode::UnknownTopicOrPartition);
    };

    let offsets = lost.first_offset..lost.last_offset.saturating_add(1);
    let is_lost = partition.damage().iter().any(|damage| {
        damage.offsets == offsets && damage.state == ottla_replica::DamageState::Lost
    });
    if !is_lost {
        return Err(ErrorCode::OffsetOutOfRange);
    }

    let principal: &str = &ctx.connection.principal;
    tracing::warn!(
        partition = %partition.name(),
        ?offsets,
        %principal,
        "operator accepted the loss of records"
    );
    partition.accept_loss(offsets);
    Ok(())
}

/// Collects the state of this broker for the response. Long lists are truncated.
fn status(ctx: &Ctx, is_node: bool) -> Status {
    let is_visible =
        |topic: &str| is_node || ctx.allows(Operation::Describe, Resource::Topic, topic);

    let mut damage = damaged_ranges(ctx, is_visible);
    let omitted_damage = damage.len().saturating_sub(DAMAGED_RANGES_MAX);
    damage.truncate(DAMAGED_RANGES_MAX);

    let mut quarantine = quarantined_files(ctx, is_visible);
    let omitted_quarantine = quarantine.len().saturating_sub(QUARANTINED_FILES_MAX);
    quarantine.truncate(QUARANTINED_FILES_MAX);

    let scrubber = &ctx.node.scrubber;
    let progress = scrubber.progress();
    let interval_ms = scrubber.settings().interval_ms;
    let pass_age_ms = progress.iter().map(|dir| dir.age_ms).max();
    let overdue_after_ms = interval_ms.saturating_mul(2);

    let replicas = &ctx.node.replicas;
    Status {
        full_dirs: replicas.full_dirs().map(described_path).collect(),
        hanging_dirs: replicas.hanging_dirs().map(described_path).collect(),
        replicas: ctx.image().topics.replica_count(replicas.node_id()),
        // 0 means that the broker has no limit.
        replicas_max: usize::try_from(replicas.replicas_max())
            .ok()
            .filter(|max| *max > 0),
        remote_topics: crate::remote_status::topics(replicas, is_visible),
        stalls: stalls(ctx, is_visible),
        damage,
        omitted_damage,
        quarantine,
        omitted_quarantine,
        repaired_segments: replicas.repair_counts().segments(),
        dropped_offsets: replicas.repair_counts().dropped_offsets(),
        pass_age_ms,
        has_complete_pass: progress.iter().all(|dir| dir.completed_ms.is_some()),
        is_pass_overdue: pass_age_ms.is_some_and(|age_ms| age_ms > overdue_after_ms),
        scrub: scrubber
            .requested()
            .map(|requested| scrub(&requested, is_visible)),
    }
}

fn damaged_ranges(ctx: &Ctx, is_visible: impl Fn(&str) -> bool) -> Vec<Damage> {
    let mut ranges = Vec::new();
    for partition in ctx.node.replicas.all() {
        let name = partition.name();
        let damage = partition.damage();
        if damage.is_empty() || !is_visible(&name.topic) {
            continue;
        }

        ranges.extend(damage.iter().map(|range| Damage {
            offsets: offsets(name, &range.offsets),
            state: match range.state {
                ottla_replica::DamageState::Repairing => DamageState::Repairing,
                ottla_replica::DamageState::Waiting => DamageState::Waiting,
                ottla_replica::DamageState::Lost => DamageState::Lost,
            },
        }));
    }
    ranges
}

fn stalls(ctx: &Ctx, is_visible: impl Fn(&str) -> bool) -> Vec<Stall> {
    let stalls = ctx.node.replicas.all().into_iter().filter_map(|partition| {
        let (offset, later_epoch) = match partition.stall()? {
            StallCause::Truncation { offset } => (offset, None),
            StallCause::LaterEpoch { offset, epoch } => (offset, Some(epoch)),
        };
        Some(Stall {
            topic: partition.name().topic.to_string(),
            partition: partition.name().partition,
            offset,
            later_epoch,
        })
    });

    stalls
        .filter(|stall| is_visible(&stall.topic))
        .take(STALLS_MAX)
        .collect()
}

/// Returns the files of all log directories, the newest first.
fn quarantined_files(ctx: &Ctx, is_visible: impl Fn(&str) -> bool) -> Vec<QuarantinedFile> {
    let now_ms = ctx.node.clock.now_ms();

    let mut quarantined = Vec::new();
    for dir in ctx.node.replicas.log_dirs().dirs() {
        let files = dir.disk().quarantined_files();
        let visible = files
            .iter()
            .filter(|file| is_visible(&file.partition.topic));
        quarantined.extend(visible.map(|file| QuarantinedFile {
            topic: file.partition.topic.to_string(),
            partition: file.partition.partition,
            path: file.path.display().to_string(),
            reason: file.reason.clone(),
            size_bytes: file.size_bytes,
            // The wall clock may have been set back since the file was added.
            age_ms: now_ms.saturating_sub(file.added_ms).max(0),
        }));
    }

    quarantined.sort_by_key(|file| file.age_ms);
    quarantined
}

/// Describes a scrub that an operator has requested. Findings in hidden topics count as omitted.
fn scrub(requested: &RequestedScrub, is_visible: impl Fn(&str) -> bool) -> Scrub {
    let findings: Vec<Finding> = requested
        .findings
        .iter()
        .filter(|finding| is_visible(&finding.partition.topic))
        .map(|finding| Finding {
            offsets: offsets(&finding.partition, &finding.offsets),
            kind: finding.kind.name().to_owned(),
        })
        .collect();
    let hidden_findings = (requested.findings.len() - findings.len()) as u64;

    let offline_log_dirs = requested
        .failed_dirs
        .iter()
        .map(|path| path.display().to_string())
        .collect();

    Scrub {
        id: requested.id,
        is_complete: requested.remaining_dirs == 0,
        replicas: requested.replicas,
        read_bytes: requested.read_bytes,
        omitted_findings: requested.omitted_findings + hidden_findings,
        findings,
        offline_log_dirs,
    }
}

fn offsets(name: &TopicPartition, range: &Range<i64>) -> Offsets {
    Offsets {
        topic: name.topic.to_string(),
        partition: name.partition,
        first_offset: range.start,
        last_offset: range.end - 1,
    }
}

fn respond(ctx: &Ctx, error: ErrorCode, status: &Status) -> Response {
    match repair::encode_response(error, status) {
        Ok(body) => body.with_header(ctx.response_header()).into(),
        Err(error) => Response::close(format!("DescribeRepairs: {error}")),
    }
}
