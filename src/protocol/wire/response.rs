//! Results of request handlers. [`MaybeReady`] is an immediate or a deferred result. [`Response`]
//! contains the message and the next action of the connection.
//!
//! A connection normally starts its next request only when the previous one has its response.
//! Produce and Fetch requests are the exception and may overlap (see `Service::may_overlap`). The
//! handler of such a request can forbid the overlap by returning an *exclusive* result.

use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Body, ResponseBody};

/// A result that is ready, or a future that returns it. In a handler, `T` is a message or a
/// [`Response`]. The connection receives a `MaybeReady<Response>`.
pub enum MaybeReady<T> {
    Now(T),
    Later {
        future: BoxFuture<'static, T>,
        /// The connection starts no other request until this result is ready.
        is_exclusive: bool,
    },
}

impl<T: Send + 'static> MaybeReady<T> {
    /// Returns a deferred result that is not exclusive.
    pub fn later(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self::Later {
            future: future.boxed(),
            is_exclusive: false,
        }
    }

    /// Returns a deferred result for which all subsequent requests of the connection wait, for
    /// example because they may depend on an append of this request.
    pub fn exclusive(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self::Later {
            future: future.boxed(),
            is_exclusive: true,
        }
    }

    /// Applies `f` to the result, now or when it is ready.
    pub fn map<S>(self, f: impl FnOnce(T) -> S + Send + 'static) -> MaybeReady<S> {
        match self {
            Self::Now(result) => MaybeReady::Now(f(result)),
            Self::Later {
                future,
                is_exclusive,
            } => MaybeReady::Later {
                future: future.map(f).boxed(),
                is_exclusive,
            },
        }
    }

    /// Waits for the result.
    pub async fn ready(self) -> T {
        match self {
            Self::Now(result) => result,
            Self::Later { future, .. } => future.await,
        }
    }
}

/// Response to a request. The connection sends it after the responses to all previous requests.
#[derive(Debug)]
pub struct Response<T = Body> {
    /// `None` if no response is sent (Produce with `acks=0`).
    pub body: Option<T>,
    pub then: Next,
}

/// What the connection does after the response.
#[derive(Debug)]
pub enum Next {
    Continue,
    /// Start no request until the response has been written to the socket, and for at least this
    /// number of milliseconds.
    Mute(u64),
    /// Close the connection for this reason.
    Close(String),
}

impl<T> Response<T> {
    /// Sends no response, and continues with the next request.
    pub fn none() -> Self {
        Self {
            body: None,
            then: Next::Continue,
        }
    }

    /// Closes the connection without a response.
    pub fn close(reason: impl Into<String>) -> Self {
        Self::none().and_close(reason)
    }

    /// Closes the connection after this response.
    pub fn and_close(mut self, reason: impl Into<String>) -> Self {
        self.then = Next::Close(reason.into());
        self
    }
}

impl<T> From<T> for Response<T> {
    fn from(body: T) -> Self {
        Self {
            body: Some(body),
            then: Next::Continue,
        }
    }
}

/// Result type of a handler: a message, or a [`Response`] if the handler may omit the message or
/// close the connection.
pub trait IntoResponse {
    type Body: ResponseBody;

    fn into_response(self) -> Response<Self::Body>;
}

impl<T: ResponseBody> IntoResponse for T {
    type Body = T;

    fn into_response(self) -> Response<T> {
        self.into()
    }
}

impl<T: ResponseBody> IntoResponse for Response<T> {
    type Body = T;

    fn into_response(self) -> Self {
        self
    }
}
