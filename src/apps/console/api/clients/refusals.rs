//! Refused connections and requests, and whether the ACLs would still refuse them.

use std::cmp::Reverse;

use ottla_activity::ResourceKind;
use ottla_api::Ctx;
use ottla_api::authorizer::{Operation, Resource};
use ottla_client_operations::clients::{BrokerRefusal, Cause, Query, Refusal};
use serde::{Deserialize, Serialize};

use crate::api::paging::{Page, Paging, SortKey};
use crate::error::Error;
use crate::router::{Call, Route};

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
) -> Vec<(Option<String>, Option<String>)> {
    let recent = refusals
        .into_iter()
        .map(|one| one.refusal)
        .filter(|refusal| refusal.last_ms >= since_ms);
    // A user with few permissions causes refusals by browsing the console.
    let denied = recent.filter(|refusal| {
        refusal.client.client_id.as_deref() != Some("ottla-console")
            && is_allowed_now(call, refusal) == Some(false)
    });
    denied
        .map(|refusal| (refusal.client.principal, refusal.client.client_id))
        .collect()
}

fn is_allowed_now(call: &Call, Refusal { client, cause, .. }: &Refusal) -> Option<bool> {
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
        .find(|known| format!("{known:?}") == *operation)?;
    let resource = match resource {
        ResourceKind::Topic => Resource::Topic,
        ResourceKind::Group => Resource::Group,
        ResourceKind::Cluster => Resource::Cluster,
        ResourceKind::TransactionalId => Resource::TransactionalId,
        ResourceKind::DelegationToken => Resource::DelegationToken,
        ResourceKind::User => Resource::User,
    };
    let refused = Ctx::inside(
        &call.ctx.node,
        client.principal.as_ref()?,
        (client.host, 0).into(),
    );
    Some(refused.allows(operation, resource, name))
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
    let paging = query.paging;
    let wanted = Query {
        refusals: true,
        topic: query.topic,
        ..Query::default()
    };
    let (mut activity, omissions) = call.activity(&call.client().await?, &wanted).await?;
    call.blocking(move |call| {
        if query.only_denials {
            activity
                .refusals
                .retain(|one| matches!(one.refusal.cause, Cause::Acl { .. }));
        }
        activity.refusals.retain(|one| {
            let Refusal { client, cause, .. } = &one.refusal;
            let mut names = client.principal.iter().chain(&client.client_id);
            names.any(|name| paging.matches(name))
                || paging.matches(&format!("{} {cause}", client.host))
        });
        // Refusals of the same age in minutes keep their order, so that repeated ones do not swap
        // places with each reload.
        activity
            .refusals
            .sort_by_key(|one| Reverse(one.refusal.first_ms));
        let now_ms = call.ctx.now_ms();
        let page = paging.page(
            activity.refusals,
            |BrokerRefusal { refusal, .. }| match paging.column() {
                Column::Last => Some(SortKey::Long(
                    refusal.last_ms.saturating_sub(now_ms) / 60_000,
                )),
                Column::Count => Some(SortKey::Count(refusal.count as usize)),
                Column::Client => refusal.client.client_id.clone().map(SortKey::Text),
            },
        );
        Page {
            items: page
                .items
                .into_iter()
                .map(|one| RefusalRow::new(call, one))
                .collect(),
            total: page.total,
            offset: page.offset,
            omissions,
        }
    })
    .await
}
