//! Routes of the console: the page, the metrics, and the JSON API of the page.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use http_body_util::Full;
use hyper::body::{Body, Bytes};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use ottla_api::Ctx;
use ottla_base::ErrorCode;
use ottla_config::ConsoleSettings;
use serde_json::json;

use super::allowed_hosts::HostNames;
use super::api::{self, Problem, Query};
use super::blocking_permits::BlockingPermits;
use super::{Sources, metrics};

const PAGE: &str = include_str!("page.html");
/// Content Security Policy of the page. The page is self-contained, so the browser must not load anything from other
/// hosts or send data to them, even if a record contains HTML.
const PAGE_RULES: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                          img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// Name of the console in the log, in place of a listener name.
const NAME: &str = "CONSOLE";
/// Maximum number of concurrent requests that are answered from memory, and that read logs. Further requests wait.
const MEMORY_READS_MAX: usize = 2;
const SEARCHES_MAX: usize = 2;

pub type HttpResponse = Response<Full<Bytes>>;

/// Kind of the listener on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `ottla.console.listeners`
    Console,
    /// `ottla.metrics.listeners`: only `/metrics`, under any host name, because service discovery chooses the name.
    Metrics,
}

pub struct Routes {
    sources: Arc<Sources>,
    hosts: HostNames,
    /// Principal for requests about topics, groups and records. `None` if they are not permitted.
    principal: Option<String>,
    /// Limit for requests that are answered from memory: metrics, topics, settings.
    memory_reads: BlockingPermits,
    /// Limit for log reads, which take seconds. It is separate, so that Prometheus does not wait for them.
    searches: BlockingPermits,
    idle: metrics::Idle,
    disks: metrics::Disks,
}

impl Routes {
    pub fn new(settings: &ConsoleSettings, sources: Sources) -> Self {
        Self {
            hosts: HostNames::of(&sources.node.config, settings),
            principal: settings.principal.clone(),
            memory_reads: BlockingPermits::new(MEMORY_READS_MAX),
            searches: BlockingPermits::new(SEARCHES_MAX),
            idle: metrics::Idle::watch(),
            disks: metrics::Disks::of(&sources.node.config),
            sources: Arc::new(sources),
        }
    }

    pub async fn respond<B: Body>(
        &self,
        request: &Request<B>,
        scope: Scope,
        local: SocketAddr,
        peer: SocketAddr,
    ) -> HttpResponse {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut response = text(
                StatusCode::METHOD_NOT_ALLOWED,
                "The console is read-only. Use GET or HEAD.\n",
            );
            let allowed = HeaderValue::from_static("GET, HEAD");
            response.headers_mut().insert(header::ALLOW, allowed);
            return response;
        }
        if scope == Scope::Metrics {
            return match request.uri().path() {
                "/metrics" => self.metrics().await,
                _ => text(
                    StatusCode::NOT_FOUND,
                    "Not found. This port serves only /metrics.\n",
                ),
            };
        }
        let host = request.headers().get(header::HOST);
        let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
        if !self.hosts.allow(host, !local.ip().to_canonical().is_loopback()) {
            return text(
                StatusCode::MISDIRECTED_REQUEST,
                "Unknown host name. Use the IP address of this node, or add the name to ottla.console.allowed.hosts.\n",
            );
        }
        match request.uri().path() {
            "/" => page(),
            "/metrics" => self.metrics().await,
            "/api/node" => json_response(Ok(api::node::get(&self.sources, self.principal.as_deref()))),
            path => match path.strip_prefix("/api/") {
                Some(path) => {
                    self.api(path, request.uri().query().unwrap_or_default(), peer)
                        .await
                }
                None => text(
                    StatusCode::NOT_FOUND,
                    "Not found. The console is at /, metrics are at /metrics.\n",
                ),
            },
        }
    }

    async fn metrics(&self) -> HttpResponse {
        let permit = self.memory_reads.acquire().await;
        match metrics::scrape(&self.sources, &self.disks, self.idle.share(), permit).await {
            Some(page) => with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page),
            None => text(
                StatusCode::INTERNAL_SERVER_ERROR,
                "Failed to collect metrics. See the log.\n",
            ),
        }
    }

    /// Handles API requests that are subject to the cluster's authorization rules.
    async fn api(&self, path: &str, query: &str, peer: SocketAddr) -> HttpResponse {
        let Some(principal) = &self.principal else {
            return json_response(Err(Problem::closed()));
        };
        let ctx = Ctx::inside(&self.sources.node, NAME, principal, peer);
        let (path, query) = (api::segments(path), Query::parse(query));
        let parts: Vec<&str> = path.iter().map(String::as_str).collect();
        let permits = match parts[..] {
            ["groups"] => return response(&ctx, groups(&ctx, &query)).await,
            ["groups", group] => return response(&ctx, api::groups::get(&ctx, group)).await,
            [_, _, "records"] => &self.searches,
            _ => &self.memory_reads,
        };
        let work = move || json_response(read(&ctx, &path, &query));
        let response = permits.acquire().await.run(work).await;
        response.unwrap_or_else(|| json_response(Err(ErrorCode::UnknownServerError.into())))
    }
}

/// Builds a response with a CPU permit, because it may contain all offsets of all groups.
async fn response(
    ctx: &Ctx,
    value: impl Future<Output = Result<serde_json::Value, Problem>> + Send,
) -> HttpResponse {
    let response = async { json_response(value.await) };
    ctx.node.cpu_permits.build_response(response.boxed()).await
}

/// Returns all groups, or the one in the `id` parameter. The parameter is necessary because browsers remove names such
/// as `.` from a path.
async fn groups(ctx: &Ctx, query: &Query) -> Result<serde_json::Value, Problem> {
    match query.text("id") {
        Some(group) => api::groups::get(ctx, group).await,
        None => api::groups::list(ctx).await,
    }
}

/// Handles requests that read logs and metadata. Can take a long time and block on disk I/O.
fn read(ctx: &Ctx, path: &[String], query: &Query) -> Result<serde_json::Value, Problem> {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    match path[..] {
        ["topics"] => Ok(api::topics::list(ctx)),
        ["topics", topic] => api::topics::get(ctx, topic),
        ["topics", topic, "records"] => api::records::get(ctx, topic, query),
        ["configs"] => api::configs(ctx),
        _ => Err(Problem::missing()),
    }
}

fn page() -> HttpResponse {
    let mut response = with_type(StatusCode::OK, "text/html; charset=utf-8", PAGE);
    let rules = HeaderValue::from_static(PAGE_RULES);
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, rules);
    response
}

fn json_response(response: Result<serde_json::Value, Problem>) -> HttpResponse {
    let (status, body) = match response {
        Ok(value) => (StatusCode::OK, value),
        Err(problem) => (
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            json!({ "error": problem.code, "message": problem.message }),
        ),
    };
    with_type(status, "application/json", body.to_string())
}

fn text(status: StatusCode, text: &'static str) -> HttpResponse {
    with_type(status, "text/plain; charset=utf-8", text)
}

fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
