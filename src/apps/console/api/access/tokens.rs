//! Delegation tokens. Their secrets never leave the node.
//!
//! A `Change` has two steps. `preview` validates the request, describes its effect to the user and
//! returns a plan, which `apply` then executes. If the preview sets `confirm`, the user must first
//! type that text. `Access::in_process` leaves the authorization to this node or the controller, as
//! for a Kafka client.

use ottla_base::ErrorCode;
use ottla_client::ClientError;
use ottla_client_operations::access::acl_text::user_name;
use ottla_client_operations::access::tokens::Token;
use serde::{Deserialize, Serialize};

use crate::api::paging::{Page, Paging, SortKey};
use crate::error::{Code, Error};
use crate::router::{Access, Call, Change, Preview, Route, command};

pub fn routes() -> Vec<Route> {
    let summary = "List delegation tokens";
    let list = Route::get("tokens", summary, Access::in_process(), list);
    Route::change::<Expire>()
        .into_iter()
        .chain([list])
        .collect()
}

/// Converts an error, and names the remedy if tokens are not available.
fn explain(error: ClientError) -> Error {
    match error.code() {
        Some(ErrorCode::DelegationTokenAuthDisabled) => Error::new(
            Code::Disabled,
            "Delegation tokens need the same delegation.token.secret.key on all nodes.",
        ),
        Some(ErrorCode::DelegationTokenRequestNotAllowed) => Error::new(
            Code::Disabled,
            "Delegation tokens belong to authenticated users, so this page needs a login.",
        ),
        _ => error.into(),
    }
}

#[derive(Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Column {
    #[default]
    ExpiresMs,
    Owner,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TokenRow"))]
struct Row {
    #[serde(flatten)]
    token: Token,
    may_expire: bool,
}

async fn list(call: Call, paging: Paging<Column>) -> Result<Page<Row>, Error> {
    let mut tokens = Token::list(&call.client().await?).await.map_err(explain)?;
    tokens.retain(|token| paging.matches(&token.id) || paging.matches(&token.owner));

    let rows = tokens
        .into_iter()
        .map(|token| Row {
            may_expire: token.is_managed_by(&call.ctx.connection.principal),
            token,
        })
        .collect();

    Ok(paging.page(rows, |row| match paging.column() {
        Column::ExpiresMs => Some(SortKey::Long(row.token.expires_ms)),
        Column::Owner => Some(SortKey::Text(row.token.owner.clone())),
    }))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Expire {
    token: String,
}

impl Change for Expire {
    const NAME: &'static str = "expire-token";
    const SUMMARY: &'static str = "Expire a delegation token";
    type Plan = Token;

    fn access() -> Access<Self> {
        Access::in_process()
    }

    fn resource(&self) -> String {
        format!("token/{}", self.token)
    }

    async fn preview(&self, call: &Call) -> Result<(Preview, Token), Error> {
        let token = Token::find(&call.client().await?, &self.token)
            .await
            .map_err(explain)?;

        // The error does not reveal whether a hidden token exists.
        let token = token.filter(|token| token.is_managed_by(&call.ctx.connection.principal));
        let Some(token) = token else {
            let why = "You are neither the owner nor a renewer of a token with this id.";
            return Err(Error::new(Code::Forbidden, why));
        };

        let preview = Preview {
            summary: format!("Expire token {} of {}", token.id, token.owner),
            differences: Vec::new(),
            consequences: vec![
                "Clients with this token fail at their next authentication.".to_owned(),
            ],
            command: command("token expire", &token.id, &[]),
            confirm: Some(user_name(&token.owner).to_owned()),
        };
        Ok((preview, token))
    }

    async fn apply(&self, call: &Call, token: Token) -> Result<(), Error> {
        Ok(token.expire(&call.client().await?).await?)
    }
}
