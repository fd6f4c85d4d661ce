//! Refused connections and requests, and whether the ACLs would still refuse them.
//!
//! A *refusal* is a connection or request that a broker has rejected, for example because of an
//! ACL. The brokers count their refusals, and equal ones of several brokers are *merged* into one
//! row. An *application* is all connections with the same principal and client id, apart from a
//! trailing number or UUID that distinguishes its *instances*.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ottla_activity::ResourceKind;
use ottla_api::Ctx;
use ottla_api::authorizer::{Operation, Resource};
use ottla_client_operations::clients::{BrokerRefusal, Cause, Query, Refusal};
use serde::{Deserialize, Serialize};

use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::{CLIENT_ID, Call, Route};

const MINUTE_MS: i64 = 60_000;

/// All operations. A refusal names its operation in the `Debug` format.
const OPERATIONS: [Operation; 13] = [
    Operation::Read,
    Operation::Write,
    Operation::Create,
    Operation::Delete,
    Operation::Alter,
    Operation::Describe,
    Operation::ClusterAction,
    Operation::DescribeConfigs,
    Operation::AlterConfigs,
    Operation::IdempotentWrite,
    Operation::CreateTokens,
    Operation::DescribeTokens,
    Operation::TwoPhaseCommit,
];

pub(super) fn route() -> Route {
    let summary = "List refused connections and requests";
    Route::get("refusals", summary, super::access(), list)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct RefusalRow {
    #[serde(flatten)]
    refusal: BrokerRefusal,
    /// Whether the current ACLs allow the request. `None` for other causes.
    is_allowed_now: Option<bool>,
}

impl RefusalRow {
    pub fn new(call: &Call, refusal: BrokerRefusal) -> Self {
        Self {
            is_allowed_now: is_allowed_now(call, &refusal.refusal),
            refusal,
        }
    }
}

/// Returns the principal and the client id of the applications that an ACL has refused since
/// `since_ms`, and still would.
pub(super) fn denied_applications(
    call: &Call,
    refusals: Vec<BrokerRefusal>,
    since_ms: i64,
) -> BTreeSet<(Option<String>, Option<String>)> {
    // A user with few permissions causes refusals by browsing the console. Those do not count.
    let is_console = |refusal: &Refusal| refusal.client.client_id.as_deref() == Some(CLIENT_ID);

    refusals
        .into_iter()
        .map(|merged| merged.refusal)
        .filter(|refusal| refusal.last_ms >= since_ms && !is_console(refusal))
        .filter(|refusal| is_allowed_now(call, refusal) == Some(false))
        .map(|refusal| (refusal.client.principal, refusal.client.client_id))
        .collect()
}

/// Repeats the authorization of a refused request with the current ACLs. Returns `None` if no ACL
/// has caused the refusal, or if its principal or operation is unknown.
pub fn is_allowed_now(call: &Call, Refusal { client, cause, .. }: &Refusal) -> Option<bool> {
    let Cause::Acl {
        operation,
        resource,
        name,
    } = cause
    else {
        return None;
    };

    let operation = OPERATIONS
        .into_iter()
        .find(|candidate| format!("{candidate:?}") == *operation)?;
    let resource = match resource {
        ResourceKind::Topic => Resource::Topic,
        ResourceKind::Group => Resource::Group,
        ResourceKind::Cluster => Resource::Cluster,
        ResourceKind::TransactionalId => Resource::TransactionalId,
        ResourceKind::DelegationToken => Resource::DelegationToken,
        ResourceKind::User => Resource::User,
    };

    let principal = client.principal.as_ref()?;
    // The authorizer ignores the port, so it is 0.
    let client_ctx = Ctx::inside(&call.ctx.node, principal, (client.host, 0).into());
    Some(client_ctx.allows(operation, resource, name))
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    Last,
    Count,
    Client,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct ListQuery {
    topic: Option<String>,
    /// Selects the refusals by the authorizer.
    #[serde(default)]
    only_denials: bool,
    #[serde(flatten)]
    paging: Paging<Column>,
}

async fn list(call: Call, query: ListQuery) -> Result<Page<RefusalRow>, Error> {
    let activity_query = Query {
        refusals: true,
        topic: query.topic,
        ..Query::default()
    };
    let (activity, omissions) = call
        .activity(&call.client().await?, &activity_query)
        .await?;

    let select = move |call: &Call| {
        let mut refusals = activity.refusals;
        if query.only_denials {
            refusals.retain(|merged| matches!(merged.refusal.cause, Cause::Acl { .. }));
        }
        page_of_refusals(call, refusals, &query.paging)
    };
    let page = call.blocking(select).await?;
    Ok(Page { omissions, ..page })
}

fn page_of_refusals(
    call: &Call,
    mut refusals: Vec<BrokerRefusal>,
    paging: &Paging<Column>,
) -> Page<RefusalRow> {
    refusals.retain(|merged| matches_filter(&merged.refusal, paging));

    // The sort in `page` is stable, so this order decides between refusals with equal sort keys.
    // The time of the first occurrence does not change between reloads.
    refusals.sort_by_key(|merged| Reverse(merged.refusal.first_ms));
    let now_ms = call.ctx.now_ms();
    let page = paging.page(refusals, |merged| {
        sort_key(&merged.refusal, paging.column(), now_ms)
    });

    // Only the refusals of the page are authorized again.
    let items = page
        .items
        .into_iter()
        .map(|merged| RefusalRow::new(call, merged))
        .collect();
    Page {
        items,
        total: page.total,
        offset: page.offset,
        omissions: page.omissions,
    }
}

/// Returns whether the principal, the client id, the host or the cause contains the filter.
fn matches_filter(Refusal { client, cause, .. }: &Refusal, paging: &Paging<Column>) -> bool {
    let mut names = client.principal.iter().chain(&client.client_id);
    names.any(|name| paging.matches(name)) || paging.matches(&format!("{} {cause}", client.host))
}

fn sort_key(refusal: &Refusal, column: Column, now_ms: i64) -> Option<SortKey> {
    match column {
        Column::Last => {
            // The age is rounded to minutes, so that recurring refusals do not swap places with
            // each reload. It is negated, because a later refusal must have a larger key.
            let age_minutes = now_ms.saturating_sub(refusal.last_ms) / MINUTE_MS;
            Some(SortKey::Long(-age_minutes))
        }
        Column::Count => Some(SortKey::Count(refusal.count as usize)),
        Column::Client => refusal.client.client_id.clone().map(SortKey::Text),
    }
}
