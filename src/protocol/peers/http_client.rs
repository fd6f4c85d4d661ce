//! HTTP client for services that are not part of the cluster: OAuth providers, which supply
//! verification keys and tokens, schema registries, Kafka Connect, and exporters of metrics.
//!
//! These services are not trusted: their responses are limited in size and time, and redirects are
//! not followed, because only the configured URLs are allowed.

use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures::future::{Either, select};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::http::request::Builder;
use hyper::http::uri::Scheme;
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::{SettingError, without_secrets};
use thiserror::Error;
use tokio::time::timeout;

use super::connect::{Stream, connect_tcp, tls_handshake};
use super::security::Stores;

/// Maximum size of a response. The keys of large providers take several kilobytes, schemas up to a
/// megabyte.
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// Default timeout if none is configured. Java's defaults are longer or unlimited.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Reason why a request failed.
#[derive(Debug, Error)]
pub enum HttpError {
    #[error(transparent)]
    Connect(#[from] io::Error),
    #[error("{0} timed out")]
    TimedOut(&'static str),
    #[error("it answers {0}")]
    Status(StatusCode),
    /// The request or the response is not valid.
    #[error("{}", with_sources(&**.0))]
    Invalid(Box<dyn Error + Send + Sync>),
}

impl HttpError {
    pub fn invalid(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Invalid(error.into())
    }
}

/// Responses whose body is read.
#[derive(Clone, Copy)]
enum Bodies {
    /// Any other status is an [`HttpError::Status`].
    Successful,
    All {
        bytes_max: usize,
    },
}

/// Client for one configured URL. Each request opens its own connection.
pub struct HttpClient {
    url: Uri,
    tls: Option<Arc<Stores>>,
    connect_max: Duration,
    response_time_max: Duration,
}

impl HttpClient {
    /// Opens the trust store. `key` is the setting that contains the URL. Blocks on file I/O.
    pub fn open(key: &str, location: WebLocation) -> Result<Self, SettingError> {
        let url: Uri = location
            .url
            .parse()
            .map_err(|error| SettingError::new(key, format!("no URL: {error}")))?;

        let tls = if url.scheme() == Some(&Scheme::HTTPS) {
            let settings = location.tls.map(|tls| *tls);
            let stores = Stores::open(settings).map_err(|error| store_error(key, &error))?;
            Some(Arc::new(stores))
        } else {
            None
        };

        let limit = |ms: Option<u64>| ms.map_or(WAIT_MAX, Duration::from_millis);
        Ok(Self {
            url,
            tls,
            connect_max: limit(location.connect_ms_max),
            response_time_max: limit(location.read_ms_max),
        })
    }

    pub fn url(&self) -> &Uri {
        &self.url
    }

    /// Returns the URL for messages, without its credentials and its query.
    pub fn shown_url(&self) -> String {
        without_secrets(&self.url.to_string())
    }

    /// Sends a GET request for the configured URL, and returns the body of a successful response.
    pub async fn get(&self) -> Result<Bytes, HttpError> {
        self.send(Request::get(self.path()), Bytes::new()).await
    }

    /// Like [`Self::get`], for a body of at most `bytes_max`.
    pub async fn get_up_to(&self, bytes_max: usize) -> Result<Bytes, HttpError> {
        let request = Request::get(self.path());
        let bodies = Bodies::All { bytes_max };

        match self.send_and_read(request, Bytes::new(), bodies).await? {
            (status, body) if status.is_success() => Ok(body),
            (status, _) => Err(HttpError::Status(status)),
        }
    }

    /// Like [`Self::get`], with basic authentication. `credentials` has the form `USER:PASSWORD`.
    pub async fn get_as(&self, credentials: &str) -> Result<Bytes, HttpError> {
        let authorization = format!("Basic {}", BASE64.encode(credentials));
        let request = Request::get(self.path()).header(AUTHORIZATION, authorization);
        self.send(request, Bytes::new()).await
    }

    /// Sends a GET request for `path`, relative to the configured URL.
    pub async fn get_below(
        &self,
        path: &str,
        authorization: Option<&str>,
    ) -> Result<Bytes, HttpError> {
        let request = Request::get(self.path_below(path));
        self.send(authorized(request, authorization), Bytes::new())
            .await
    }

    /// Sends a request for `path`, relative to the configured URL, with a JSON body that may be
    /// empty. Returns the status and the body of the response, also if the status is an error. A
    /// body of more than `response_bytes_max` is invalid.
    pub async fn send_json(
        &self,
        method: Method,
        path: &str,
        authorization: Option<&str>,
        json: Bytes,
        response_bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let request = Request::builder()
            .method(method)
            .uri(self.path_below(path))
            .header(CONTENT_TYPE, "application/json");
        let bodies = Bodies::All {
            bytes_max: response_bytes_max,
        };

        self.send_and_read(authorized(request, authorization), json, bodies)
            .await
    }

    /// Sends a POST request with form data.
    pub async fn post(
        &self,
        authorization: Option<&str>,
        form: String,
    ) -> Result<Bytes, HttpError> {
        let request =
            Request::post(self.path()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.send(authorized(request, authorization), Bytes::from(form))
            .await
    }

    fn path(&self) -> &str {
        self.url.path_and_query().map_or("/", |path| path.as_str())
    }

    fn path_below(&self, path: &str) -> String {
        let base = self.url.path().trim_end_matches('/');
        format!("{base}/{path}")
    }

    fn host_header(&self) -> String {
        let host = self.url.host().unwrap_or_default();
        match self.url.port() {
            Some(port) => format!("{host}:{port}"),
            None => host.to_owned(),
        }
    }

    async fn send(&self, request: Builder, body: Bytes) -> Result<Bytes, HttpError> {
        let (_, body) = self
            .send_and_read(request, body, Bodies::Successful)
            .await?;
        Ok(body)
    }

    async fn send_and_read(
        &self,
        request: Builder,
        body: Bytes,
        bodies: Bodies,
    ) -> Result<(StatusCode, Bytes), HttpError> {
        let request = request
            .header(HOST, self.host_header())
            .header(ACCEPT, "application/json")
            .body(Full::new(body))
            .map_err(HttpError::invalid)?;

        let stream = timeout(self.connect_max, self.connect())
            .await
            .map_err(|_| HttpError::TimedOut("connection"))??;

        timeout(self.response_time_max, exchange(stream, request, bodies))
            .await
            .map_err(|_| HttpError::TimedOut("response"))?
    }

    async fn connect(&self) -> io::Result<Stream> {
        // A URL has brackets around an IPv6 address.
        let host = self.url.host().unwrap_or_default().trim_matches(['[', ']']);
        let default_port = if self.tls.is_some() { 443 } else { 80 };
        let port = self.url.port_u16().unwrap_or(default_port);

        let stream = connect_tcp(host, port, None).await?;
        match &self.tls {
            Some(stores) => tls_handshake(host, stores.clone(), None, stream).await,
            None => Ok(Box::new(stream)),
        }
    }
}

/// Attributes the error of a key store or trust store to the setting that contains the URL.
fn store_error(key: &str, error: &SettingError) -> SettingError {
    // The inner error has no secrets. A second filter in `SettingError::new` would hide the reason
    // after `ssl.truststore.password:`.
    let mut outer = SettingError::new(key, "");
    outer.problem = error.to_string();
    outer
}

fn authorized(request: Builder, authorization: Option<&str>) -> Builder {
    match authorization {
        Some(authorization) => request.header(AUTHORIZATION, authorization),
        None => request,
    }
}

/// Sends one HTTP/1.1 request on the stream, and returns the status and the body of the response.
async fn exchange(
    stream: Stream,
    request: Request<Full<Bytes>>,
    bodies: Bodies,
) -> Result<(StatusCode, Bytes), HttpError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(HttpError::invalid)?;

    let response_body = async move {
        let response = sender
            .send_request(request)
            .await
            .map_err(HttpError::invalid)?;

        let status = response.status();
        let bytes_max = match bodies {
            Bodies::All { bytes_max } => bytes_max,
            Bodies::Successful if status.is_success() => RESPONSE_BYTES_MAX,
            Bodies::Successful => return Err(HttpError::Status(status)),
        };

        let body = Limited::new(response.into_body(), bytes_max)
            .collect()
            .await
            .map_err(HttpError::invalid)?;
        Ok((status, body.to_bytes()))
    };

    // The connection future performs the I/O, so it must be polled too. It can complete while the
    // body is still buffered. Its result is ignored, because a failure also fails `response_body`.
    match select(pin!(response_body), pin!(connection)).await {
        Either::Left((body, _)) => body,
        Either::Right((_, response_body)) => response_body.await,
    }
}

/// Formats an error with all of its sources, which contain the actual cause.
fn with_sources(error: &(dyn Error + 'static)) -> String {
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        reason.push_str(&format!(": {error}"));
        source = error.source();
    }
    reason
}
