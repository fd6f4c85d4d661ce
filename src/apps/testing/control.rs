//! HTTP endpoint through which tests in other languages control a [`Cluster`].
//! `docs/using/testing.md` lists the commands.
//!
//! Web pages can send requests to loopback addresses. The endpoint therefore has a random path,
//! which also keeps other users of the machine out, and it rejects the `Origin` header that
//! browsers add to every POST request.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue, ORIGIN};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use ottla_base::{ErrorCode, Uuid};
use ottla_tasks::spawn_blocking;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tracing::{debug, warn};

use crate::{Cluster, Error, Fault, Result};

const BODY_BYTES_MAX: usize = 4 << 10;
/// Pause of the accept loop after an error such as "too many open files".
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A control endpoint on a free port of the loopback interface.
pub struct ControlEndpoint {
    listener: TcpListener,
    url: String,
    handler: Arc<Handler>,
}

/// The state that all connections of the endpoint share.
struct Handler {
    /// The random path of the URL.
    path: String,
    cluster: Arc<Cluster>,
}

/// The body of a request.
#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
enum Command {
    Pause { broker: i32 },
    Resume { broker: i32 },
    Kill { broker: i32 },
    Restart { broker: i32 },
    AdvanceClock { ms: u64 },
    Inject(FaultFields),
    // The braces make serde reject unknown fields.
    ClearFaults {},
    Status {},
}

/// The JSON form of a [`Fault`].
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultFields {
    api: String,
    error: Option<String>,
    delay_ms: Option<u64>,
    drop: Option<String>,
    times: Option<u32>,
    #[serde(default)]
    always: bool,
    broker: Option<i32>,
}

impl ControlEndpoint {
    /// Opens the port. Requests are answered only while [`Self::serve`] runs.
    pub async fn bind(cluster: Arc<Cluster>) -> Result<Self> {
        let failed = || Error::failed_to("open the control endpoint");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(failed())?;
        let address = listener.local_addr().map_err(failed())?;
        let path = format!("/{}", Uuid::new_v4().simple());

        Ok(Self {
            url: format!("http://{address}{path}"),
            listener,
            handler: Arc::new(Handler { path, cluster }),
        })
    }

    /// Returns the URL to which tests post their commands.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Serves requests until the future is dropped.
    pub async fn serve(self) -> Infallible {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    tokio::spawn(self.handler.clone().serve(stream));
                }
                Err(error) => {
                    warn!(%error, "control endpoint failed to accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
}

impl Handler {
    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let service =
            service_fn(|request| async { Ok::<_, Infallible>(self.respond(request).await) });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).keep_alive(false);

        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            debug!(%error, "control connection closed");
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        if request.headers().contains_key(ORIGIN) {
            return error_response(
                StatusCode::FORBIDDEN,
                "requests from web pages are not allowed",
            );
        }
        if request.uri().path() != self.path {
            return error_response(
                StatusCode::NOT_FOUND,
                "unknown path; use the complete control URL",
            );
        }
        if request.method() != Method::POST {
            return error_response(
                StatusCode::METHOD_NOT_ALLOWED,
                "use POST with a JSON command",
            );
        }

        match self.execute(request.into_body()).await {
            Ok(()) => {
                let body = json!({ "pending_faults": self.cluster.pending_faults() });
                json_response(StatusCode::OK, &body)
            }
            Err(error) => error_response(StatusCode::BAD_REQUEST, &error.0),
        }
    }

    async fn execute(&self, body: Incoming) -> Result<()> {
        let collected = Limited::new(body, BODY_BYTES_MAX).collect().await;
        let body = collected
            .map_err(Error::failed_to("read the command"))?
            .to_bytes();
        let command: Command =
            serde_json::from_slice(&body).map_err(Error::failed_to("parse the command"))?;

        let cluster = self.cluster.clone();
        let executed = spawn_blocking(move || command.execute(&cluster)).await;
        executed.map_err(Error::failed_to("execute the command"))?
    }
}

fn error_response(status: StatusCode, message: &str) -> Response<Full<Bytes>> {
    json_response(status, &json!({ "error": message }))
}

fn json_response(status: StatusCode, body: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(format!("{body}\n")));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

impl Command {
    fn execute(self, cluster: &Cluster) -> Result<()> {
        match self {
            Self::Pause { broker } => cluster.pause(broker),
            Self::Resume { broker } => cluster.resume(broker),
            Self::Kill { broker } => cluster.kill(broker),
            Self::Restart { broker } => cluster.restart(broker),
            Self::AdvanceClock { ms } => cluster.advance_clock(Duration::from_millis(ms)),
            Self::Inject(fields) => cluster.inject(fields.fault()?),
            Self::ClearFaults {} => {
                cluster.clear_faults();
                Ok(())
            }
            Self::Status {} => Ok(()),
        }
    }
}

impl FaultFields {
    fn fault(&self) -> Result<Fault> {
        let api = &self.api;
        let fault = match (&self.error, self.delay_ms, self.drop.as_deref()) {
            (Some(name), None, None) => Fault::error(api, error_code(name)?),
            (None, Some(ms), None) => Fault::delay(api, Duration::from_millis(ms)),
            (None, None, Some("request")) => Fault::drop_request(api),
            (None, None, Some("response")) => Fault::drop_response(api),
            (None, None, Some(other)) => {
                return Err(Error(format!(
                    "drop must be \"request\" or \"response\", not {other:?}"
                )));
            }
            _ => {
                return Err(Error::new(
                    "a fault needs exactly one of error, delay_ms and drop",
                ));
            }
        };

        let fault = match (self.times, self.always) {
            (None, false) => fault,
            (None, true) => fault.always(),
            (Some(count), false) => fault.times(count),
            (Some(_), true) => return Err(Error::new("a fault cannot have both times and always")),
        };

        match self.broker {
            Some(id) => Ok(fault.on_broker(id)),
            None => Ok(fault),
        }
    }
}

/// Returns the error code with this name in Kafka's protocol guide.
fn error_code(name: &str) -> Result<ErrorCode> {
    // The lowest code is -1, UNKNOWN_SERVER_ERROR.
    let mut codes = (-1..=i16::MAX).filter_map(ErrorCode::from_code);
    codes.find(|code| code.name() == name).ok_or_else(|| {
        Error(format!(
            "unknown error {name:?}; use a name from Kafka's protocol guide, such as \
             NOT_LEADER_OR_FOLLOWER"
        ))
    })
}
