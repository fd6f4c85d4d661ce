//! The HTTP client for the object stores. Its timeouts apply to requests without progress, so a
//! slow link fails no transfer.
//!
//! The client of the library, `object_store`, can only limit the duration of a whole upload.
//!
//! Here, a request has a deadline for the headers of its response, at first `STALL_TIMEOUT` after
//! its start. Each piece of the body that the connection takes moves the deadline, with extra time
//! for the bytes that may still be in the socket buffer. The body of the response then has its own
//! timeout between frames.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use ottla_base::background;
use parking_lot::Mutex;
use reqwest::{Certificate, NoProxy, Proxy};
use tokio::time::{Instant, timeout, timeout_at};

use crate::limits::{STALL_TIMEOUT, stall_timeout, transfer_time};

/// Unit in which the progress of an upload is observed.
const PIECE_BYTES: usize = 64 << 10;
/// The largest send buffer that Linux gives a socket by default. The progress of the bytes in it
/// cannot be observed.
const SEND_BUFFER_BYTES: u64 = 4 << 20;
/// Upper limit for the factor in `Slowness`.
const SLOWNESS_MAX: u64 = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A store may be silent while it copies an object.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Makes `object_store` use this client.
#[derive(Debug)]
pub struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = client(options).map_err(|error| object_store::Error::Generic {
            store: "HTTP client",
            source: error.into(),
        })?;

        Ok(HttpClient::new(Service {
            client,
            slowness: Slowness::default(),
        }))
    }
}

/// Builds a client from the options of the library. Blocks.
fn client(options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
    let option = |key| options.get_config_value(&key);
    let is_set = |key| option(key).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let connect_timeout = option(Key::ConnectTimeout)
        .and_then(|value| value.strip_suffix('s')?.parse().ok())
        .map_or(CONNECT_TIMEOUT, Duration::from_secs);

    let mut builder = reqwest::Client::builder()
        .user_agent(concat!("ottla/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .connect_timeout(connect_timeout)
        .https_only(!is_set(Key::AllowHttp))
        .tls_danger_accept_invalid_certs(is_set(Key::AllowInvalidCertificates));

    // An empty container has no certificate authorities, so those of Mozilla are trusted.
    if rustls_native_certs::load_native_certs().certs.is_empty() {
        let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
        builder = builder.tls_certs_only(roots.flat_map(|root| Certificate::from_der(root)));
    }

    if let Some(url) = option(Key::ProxyUrl) {
        let excluded = option(Key::ProxyExcludes).and_then(|hosts| NoProxy::from_string(&hosts));
        builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
    }
    if let Some(pem) = option(Key::ProxyCaCertificate) {
        builder = builder.tls_certs_merge([Certificate::from_pem(pem.as_bytes())?]);
    }

    builder.build()
}

#[derive(Debug)]
struct Service {
    client: reqwest::Client,
    slowness: Slowness,
}

/// A factor for the time that the bytes in the socket buffer may take. An upload that times out
/// cannot be told from one on a very slow link, so it doubles the factor for the next attempts. A
/// fast upload resets it.
#[derive(Debug)]
struct Slowness {
    factor: AtomicU64,
}

impl Default for Slowness {
    fn default() -> Self {
        Self {
            factor: AtomicU64::new(1),
        }
    }
}

impl Slowness {
    fn factor(&self) -> u64 {
        self.factor.load(Ordering::Relaxed)
    }

    /// Doubles the factor that an upload has used. A request of one piece is ignored, because it
    /// says nothing about the speed of the link.
    fn record_timeout(&self, used_factor: u64, size_bytes: u64) {
        if size_bytes > PIECE_BYTES as u64 {
            let doubled = (2 * used_factor).min(SLOWNESS_MAX);
            self.factor.store(doubled, Ordering::Relaxed);
        }
    }

    /// Resets the factor if an upload of several pieces was faster than the rate that the timeouts
    /// assume.
    fn record_success(&self, size_bytes: u64, duration: Duration) {
        if size_bytes > PIECE_BYTES as u64 && duration < transfer_time(size_bytes) {
            self.factor.store(1, Ordering::Relaxed);
        }
    }
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let url: reqwest::Url = head
            .uri
            .to_string()
            .parse()
            .map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error))?;
        let size_bytes = body.content_length() as u64;
        let factor = self.slowness.factor();

        let start = Instant::now();
        let deadline = Arc::new(Mutex::new(start + first_timeout(&head.headers)));

        // A body of one piece has no progress to observe.
        let body = match body.as_bytes().cloned() {
            Some(bytes) if bytes.len() <= PIECE_BYTES => bytes.into(),
            _ => reqwest::Body::wrap(ObservedBody::new(body, factor, deadline.clone())),
        };
        let mut request = reqwest::Request::new(head.method, url);
        *request.headers_mut() = head.headers;
        *request.body_mut() = Some(body);

        let Some(response) = until_deadline(&deadline, self.client.execute(request)).await else {
            self.slowness.record_timeout(factor, size_bytes);
            // The library does not repeat a request after this kind of error, so the caller reports
            // the first timeout.
            return Err(stalled(HttpErrorKind::Unknown));
        };

        let response = response.map_err(failed)?;
        if response.status().is_success() {
            self.slowness.record_success(size_bytes, start.elapsed());
        }

        let response = hyper::Response::<reqwest::Body>::from(response);
        Ok(response.map(|body| with_stall_timeout(body.map_err(failed))))
    }
}

/// Returns the time that a request with these headers may take without any progress.
fn first_timeout(headers: &hyper::HeaderMap) -> Duration {
    // S3, GCS and Azure each mark a copy inside the store with such a header.
    let is_copy = headers
        .keys()
        .any(|name| name.as_str().ends_with("-copy-source"));
    if is_copy { COPY_TIMEOUT } else { STALL_TIMEOUT }
}

/// Waits for `response`, or returns `None` if `deadline` passes first. An [`ObservedBody`] may move
/// the deadline meanwhile.
async fn until_deadline<T>(
    deadline: &Mutex<Instant>,
    response: impl Future<Output = T>,
) -> Option<T> {
    let mut response = pin!(response);

    loop {
        let awaited_deadline = *deadline.lock();
        if let Ok(response) = timeout_at(awaited_deadline, &mut response).await {
            return Some(response);
        }

        let has_moved = *deadline.lock() > awaited_deadline;
        if !has_moved {
            return None;
        }
    }
}

/// Makes the body of a response fail if no bytes arrive for [`STALL_TIMEOUT`].
fn with_stall_timeout<B>(body: B) -> HttpResponseBody
where
    B: Body<Data = Bytes, Error = HttpError> + Send + Sync + Unpin + 'static,
{
    let frames = stream::try_unfold(body, |mut body| async move {
        background::yield_if_due();

        match timeout(STALL_TIMEOUT, body.frame()).await {
            Ok(Some(frame)) => Ok(Some((frame?, body))),
            Ok(None) => Ok(None),
            Err(_) => Err(stalled(HttpErrorKind::Timeout)),
        }
    });

    HttpResponseBody::new(StreamBody::new(frames))
}

/// The body of a request, which moves the deadline whenever the connection takes a piece.
struct ObservedBody {
    rest: HttpRequestBody,
    /// The part of the last frame of `rest` that the connection has not taken yet.
    current: Bytes,
    size_bytes: u64,
    taken_bytes: u64,
    /// The factor of `Slowness` at the start of the request.
    factor: u64,
    deadline: Arc<Mutex<Instant>>,
}

impl ObservedBody {
    fn new(body: HttpRequestBody, factor: u64, deadline: Arc<Mutex<Instant>>) -> Self {
        Self {
            size_bytes: body.content_length() as u64,
            rest: body,
            current: Bytes::new(),
            taken_bytes: 0,
            factor,
            deadline,
        }
    }
}

impl Body for ObservedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        while self.current.is_empty() {
            // The body is in memory, so it has only data, and cannot fail.
            match std::task::ready!(Pin::new(&mut self.rest).poll_frame(context)) {
                Some(Ok(frame)) => self.current = frame.into_data().unwrap_or_default(),
                _ => return Poll::Ready(None),
            }
        }
        background::yield_if_due();

        let len = self.current.len().min(PIECE_BYTES);
        let piece = self.current.split_to(len);
        self.taken_bytes += len as u64;

        // The bytes that the connection has taken may still be in the socket buffer.
        let buffered_bytes = self.taken_bytes.min(SEND_BUFFER_BYTES);
        let extended = Instant::now() + stall_timeout(self.factor * buffered_bytes);

        // The deadline never moves back, so that a copy keeps its longer timeout.
        let mut deadline = self.deadline.lock();
        *deadline = extended.max(*deadline);

        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.size_bytes - self.taken_bytes)
    }
}

fn stalled(kind: HttpErrorKind) -> HttpError {
    HttpError::new_boxed(kind, "the request timed out without progress".into())
}

/// The kind of the error determines whether the library repeats the request.
fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() {
        HttpErrorKind::InvalidRequest
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else if error.is_request() {
        HttpErrorKind::Request
    } else {
        HttpErrorKind::Interrupted
    };

    // The query of the URL can contain a signature.
    HttpError::new(kind, error.without_url())
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use tokio::time::sleep;

    use super::*;

    const PAUSE: Duration = Duration::from_secs(20);

    /// Simulates a store that takes this number of pieces of a request of ten, with a pause after
    /// each. It responds only to all ten.
    async fn upload(pieces: usize) -> (Option<usize>, Duration) {
        let start = Instant::now();
        let deadline = Arc::new(Mutex::new(start + STALL_TIMEOUT));
        let mut body = ObservedBody::new(vec![0; 10 * PIECE_BYTES].into(), 1, deadline.clone());

        let store = async {
            let mut received_bytes = 0;
            for _ in 0..pieces {
                let frame = body.frame().await.unwrap().unwrap();
                received_bytes += frame.into_data().unwrap().len();
                sleep(PAUSE).await;
            }

            if body.size_hint().exact() != Some(0) {
                std::future::pending::<()>().await;
            }
            received_bytes
        };

        let received_bytes = until_deadline(&deadline, store).await;
        (received_bytes, start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_times_out_only_without_progress() {
        assert_eq!(upload(10).await, (Some(10 * PIECE_BYTES), 10 * PAUSE));
        assert_eq!(upload(0).await, (None, STALL_TIMEOUT));
        assert_eq!(
            upload(4).await,
            (None, 3 * PAUSE + stall_timeout(4 * PIECE_BYTES as u64))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_the_socket_buffer_hides_succeeds_after_a_few_attempts() {
        const BYTES: u64 = 2 << 20;
        let slowness = Slowness::default();

        // The socket takes the whole body at once, and the link needs 200 s for it.
        for is_successful in [false, false, false, false, true, true] {
            let start = Instant::now();
            let factor = slowness.factor();
            let deadline = Arc::new(Mutex::new(start + STALL_TIMEOUT));
            let body = ObservedBody::new(vec![0; BYTES as usize].into(), factor, deadline.clone());
            let store = async {
                body.collect().await.unwrap();
                sleep(10 * PAUSE).await;
            };

            let duration = until_deadline(&deadline, store)
                .await
                .map(|()| start.elapsed());
            assert_eq!(duration.is_some(), is_successful);
            match duration {
                Some(duration) => slowness.record_success(BYTES, duration),
                None => slowness.record_timeout(factor, BYTES),
            }
        }

        slowness.record_success(BYTES, Duration::from_secs(1));
        assert_eq!(slowness.factor(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_to_a_store_that_hangs_is_not_repeated() {
        let _ = ottla_security::tls::cryptography().install_default();
        let store = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let service = Service {
            client: reqwest::Client::builder()
                .no_proxy()
                .tls_certs_only([])
                .build()
                .unwrap(),
            slowness: Slowness::default(),
        };

        let request = hyper::Request::put(format!("http://{}/key", store.local_addr().unwrap()));
        let response = service
            .call(request.body(vec![0; 2 << 20].into()).unwrap())
            .await;

        assert_eq!(
            response.err().map(|error| error.kind()),
            Some(HttpErrorKind::Unknown)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_times_out_only_without_progress() {
        for (last_pause, expected) in [(PAUSE, Ok(6)), (2 * PAUSE, Err(HttpErrorKind::Timeout))] {
            let frames =
                stream::iter([PAUSE; 5].into_iter().chain([last_pause])).then(|pause| async move {
                    sleep(pause).await;
                    Ok(Frame::data(Bytes::from_static(b"x")))
                });
            let body = with_stall_timeout(StreamBody::new(Box::pin(frames)))
                .bytes()
                .await;

            assert_eq!(
                body.map(|bytes| bytes.len()).map_err(|error| error.kind()),
                expected
            );
        }
    }
}
