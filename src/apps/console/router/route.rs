//! One row of the route table: method, path, declaration and handler. The table also generates `docs/console-api.json`.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_http::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::call::Timeouts;
use super::{Access, Call, Items, Request, body, stream};
use crate::audit::{Attempt, Outcome};
use crate::budget::Account;
use crate::error::Error;

type Responding = BoxFuture<'static, Result<Response, Error>>;

enum Handler {
    /// Needs no login, and holds only its connection.
    Public(Box<dyn Fn(Request) -> Responding + Send + Sync>),
    Admitted(Box<dyn Fn(Request, Account) -> Responding + Send + Sync>),
}

/// A route below `api/v1/`. The input of a GET route is its query string, that of a POST route its JSON body. Names of resources
/// are never part of the path, because browsers and proxies rewrite `..` and `%2F`.
pub struct Route {
    pub(super) method: Method,
    pub(super) path: String,
    summary: String,
    /// Description of the checks. Empty if the route needs no login.
    checks: Vec<String>,
    content_type: &'static str,
    allows_other_sites: bool,
    handler: Handler,
}

impl Route {
    /// A route that responds with one JSON value.
    pub fn json<I, O, F>(
        method: Method,
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
    ) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + Send + 'static,
        F: Future<Output = Result<O, Error>> + Send + 'static,
    {
        let (checks, access) = (access.describe(), Arc::new(access));
        Self::new(method, path, summary, checks, move |request, account| {
            let authorized = request.input().and_then(|input: I| {
                Ok((
                    Call::authorize(&request, account, &access, &input, Timeouts::PAGE)?,
                    input,
                ))
            });
            async move {
                // The reservation of the body covers the input.
                let (_request, (call, input)) = (request, authorized?);
                let output = handler(call.clone(), input).await;
                crate::json::reserved_response(&call.account, &output.map_err(|error| call.explain(error))?)
            }
        })
    }

    /// A route that responds with JSON lines. The items are dropped when the browser disconnects or the user loses access.
    pub fn stream<I, F>(
        method: Method,
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
    ) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<Items, Error>> + Send + 'static,
    {
        Self::audited_stream(method, path, summary, access, handler, |_, _| {})
    }

    /// Like [`Self::stream`], and passes each request that `access` denies to `log_denial`.
    pub fn audited_stream<I, F>(
        method: Method,
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
        log_denial: fn(&Attempt<'_>, &I),
    ) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        F: Future<Output = Result<Items, Error>> + Send + 'static,
    {
        let (checks, access) = (access.describe(), Arc::new(access));
        let mut route = Self::new(method, path, summary, checks, move |request, account| {
            let authorized = request.input().and_then(|input: I| {
                let call = Call::authorize(&request, account.clone(), &access, &input, Timeouts::LONG);
                if let Err(error) = &call {
                    log_denial(&request.attempt(&account, Outcome::Refused(error)), &input);
                }
                Ok((call?, input))
            });
            async move {
                let (_request, (call, input)) = (request, authorized?);
                let items = handler(call.clone(), input).await;
                let items = items.map_err(|error| call.explain(error))?;
                Ok(stream::response(call, items))
            }
        });
        route.content_type = stream::CONTENT_TYPE;
        route
    }

    /// A route that needs no login. Its handler has no [`Call`], so it cannot reach brokers.
    pub fn public<F>(method: Method, path: &str, summary: &str, handler: fn(Request) -> F) -> Self
    where
        F: Future<Output = Result<Response, Error>> + Send + 'static,
    {
        let handler = Handler::Public(Box::new(move |request: Request| handler(request).boxed()));
        Self::with_handler(method, path, summary, Vec::new(), handler)
    }

    /// Allows other sites to send the browser here, as an OpenID provider does.
    pub fn allow_other_sites(mut self) -> Self {
        self.allows_other_sites = true;
        self
    }

    pub(super) fn new<F>(
        method: Method,
        path: &str,
        summary: &str,
        checks: Vec<String>,
        handler: impl Fn(Request, Account) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Response, Error>> + Send + 'static,
    {
        let boxed = move |request: Request, account: Account| handler(request, account).boxed();
        Self::with_handler(method, path, summary, checks, Handler::Admitted(Box::new(boxed)))
    }

    fn with_handler(
        method: Method,
        path: &str,
        summary: &str,
        checks: Vec<String>,
        handler: Handler,
    ) -> Self {
        Self {
            method,
            path: path.to_owned(),
            summary: summary.to_owned(),
            checks,
            content_type: "application/json",
            allows_other_sites: false,
            handler,
        }
    }

    pub(super) async fn respond(
        self: Arc<Self>,
        mut request: Request,
        body: Body,
        connection: &Arc<Connection>,
    ) -> Response {
        let admitted = self.admit(&request);
        request.body = match body::read(body, admitted.as_ref().map(Option::as_ref)).await {
            Ok(body) => body,
            Err(error) => return error.into_response(),
        };
        let _running = connection.start_request();
        let Ok(Some(account)) = admitted else {
            return self.handle(request, None).await.into_response();
        };
        let (_exemption, is_stream) = (connection.exempt(), self.content_type == stream::CONTENT_TYPE);
        let (threads, of_handler) = (request.guarded.handlers.clone(), Some(account.clone()));
        let handled = async move { self.handle(request, of_handler).await };
        let response = threads.run(account.owner(), handled).await;
        if is_stream && response.is_ok() {
            connection.start_stream(account);
        }
        response.into_response()
    }

    /// Runs the checks that need no body. A public route has no account.
    fn admit(&self, request: &Request) -> Result<Option<Account>, Error> {
        let is_public = matches!(self.handler, Handler::Public(_));
        if !is_public {
            request.logged_in()?;
        }
        if !self.allows_other_sites {
            request.check_origin()?;
        }
        (!is_public).then(|| request.admit()).transpose()
    }

    async fn handle(&self, request: Request, account: Option<Account>) -> Result<Response, Error> {
        match &self.handler {
            Handler::Public(handler) => handler(request).await,
            Handler::Admitted(handler) => handler(request, account.ok_or_else(Error::login_required)?).await,
        }
    }
}

/// Returns the OpenAPI description of the console's routes. `x-authorization` lists the checks of each; it is empty if the route
/// needs no login.
pub fn openapi() -> Value {
    let mut paths = json!({});
    for route in crate::api::routes() {
        let (path, method) = (format!("/{}", route.path), route.method.as_str().to_lowercase());
        paths[path][method] = json!({
            "summary": route.summary,
            "x-authorization": route.checks,
            "responses": {
                "200": {"description": "Success", "content": {(route.content_type): {}}},
                "default": {"description": "Error", "content": {"application/json": {}}},
            },
        });
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Ottla console", "version": "1"},
        "externalDocs": {"description": "Parameters and fields", "url": "developing/console-api.md"},
        "servers": [{"url": "api/v1"}],
        "paths": paths,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_openapi_file_matches_the_routes() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/console-api.json");
        if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
            fs::write(path, format!("{:#}\n", openapi())).unwrap();
        }
        let found: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
        assert!(
            found == openapi(),
            "docs/console-api.json is out of date: OTTLA_WRITE_DOCS=1 cargo test -p ottla-console openapi"
        );
    }
}
