//! The two requests of a login with OpenID Connect: its start, and the callback from the provider.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::{LoginView, set_cookie, set_session_cookie};
use crate::error::Error;
use crate::json;
use crate::login::oidc::{self, COOKIE, Callback, Failure, Oidc};
use crate::router::Request;

/// URL of the console's page, relative to the callback at `api/v1/login/callback`. A relative URL
/// also works behind a proxy that adds a prefix.
const PAGE: &str = "../../../";

/// Returns the provider. Fails if none is configured, or if the connection is neither HTTPS nor
/// local.
fn offered(request: &Request) -> Result<&Oidc, Error> {
    let view = LoginView::of(&request.state, &request.caller);
    let oidc = request.state.oidc.as_ref().filter(|_| view.oidc);
    oidc.ok_or_else(|| view.refusal())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Start {
    #[serde(default)]
    return_to: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Started {
    url: String,
}

/// Returns the URL of the provider's login page, and sets the cookie that ties the callback to this
/// browser.
pub(super) async fn start(request: Request) -> Result<Response, Error> {
    let oidc = offered(&request)?;
    let Start { return_to } = request.json()?;

    let redirect = oidc::start(&request.state, oidc, return_to).await?;

    let mut response = json::response(&Started { url: redirect.url });
    set_cookie(&mut response, &request.caller, &redirect.cookie);
    Ok(response)
}

/// Handles the browser's return from the provider, and starts a session if the login is valid.
///
/// The browser has navigated here and would show a JSON error as text. A failed verification
/// therefore also redirects to the page, with an error code in the URL fragment.
pub(super) async fn finish(request: Request) -> Result<Response, Error> {
    let oidc = offered(&request)?;
    let callback: Callback = request.query()?;
    let state = &request.state;
    let address = request.caller.address;

    let cookie = request.cookie(COOKIE);
    let verified = oidc::verify(state, oidc, &request.caller, cookie, callback).await;
    let (user, fragment) = match verified {
        Ok((principal, return_to)) => {
            info!(?principal, %address, "user logged in to the console with OpenID Connect");
            let user = state
                .sessions
                .start(principal, None, state.monotonic_ms())?;
            (Some(user), return_to)
        }
        Err(Failure { code, why }) => {
            info!(%address, error = ?why, "console login with OpenID Connect failed");
            (None, format!("#/login?error={code}"))
        }
    };

    let location = [(header::LOCATION, format!("{PAGE}{fragment}"))];
    let mut response = (StatusCode::SEE_OTHER, location).into_response();
    let path = oidc.cookie_path();
    if let Some(user) = &user {
        set_session_cookie(&mut response, &request, Some(user), &path);
    }
    // The login cookie has served its purpose, whatever the outcome, so it is deleted.
    set_cookie(
        &mut response,
        &request.caller,
        &format!("{COOKIE}=; Max-Age=0{path}"),
    );
    Ok(response)
}
