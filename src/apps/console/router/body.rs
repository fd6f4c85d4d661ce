//! Reads the body of a request, within limits on its size, its memory and its duration.
//!
//! While the body arrives, its connection still counts towards the connection limit. The server can
//! therefore close the connection of a slow sender to accept a new one.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`. A request is *admitted* if it has passed the checks that need no body.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use ottla_peers::Reservation;
use tokio::time::timeout;

use crate::budget::Account;
use crate::error::Error;

/// Maximum size of a body.
const BYTES_MAX: usize = 2 << 20;
/// Time in which the whole body must arrive.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a body that the budget does not cover, such as that of a login.
const UNRESERVED_BYTES_MAX: usize = 16 << 10;
/// Memory for each byte of a body: its parsed form, and the copies in a preview.
const RESERVED_BYTES_PER_BYTE: usize = 16;

/// The result of the checks that need no body.
pub(super) enum Admission {
    /// The route needs no login, so the request has no account.
    Public,
    Admitted(Account),
    Refused(Error),
}

pub(super) enum BodyError {
    /// The body has broken off, has not arrived in time, or is larger than `bytes_max`.
    Unreadable { bytes_max: usize },
    /// The request was not admitted, or its body does not fit in the budget.
    Refused(Error),
}

impl IntoResponse for BodyError {
    fn into_response(self) -> Response {
        match self {
            Self::Unreadable { bytes_max } => {
                let why = format!(
                    "The request is larger than {} KiB, or incomplete.",
                    bytes_max >> 10
                );
                (StatusCode::PAYLOAD_TOO_LARGE, Error::invalid(why)).into_response()
            }
            Self::Refused(error) => error.into_response(),
        }
    }
}

/// The destination of the chunks of a body.
enum Sink {
    /// Collects the body, and reserves memory for each chunk.
    Collect {
        bytes: Vec<u8>,
        reservation: Reservation,
    },
    /// The request will fail with this error, so its body is not needed.
    Discard(Error),
}

impl Sink {
    fn new(admission: &Admission) -> Self {
        // The reservation starts empty, and grows as the chunks arrive.
        let reservation = match admission {
            Admission::Public => Ok(Reservation::default()),
            Admission::Admitted(account) => account.reserve(0),
            Admission::Refused(error) => Err(error.clone()),
        };

        match reservation {
            Ok(reservation) => Self::Collect {
                bytes: Vec::new(),
                reservation,
            },
            Err(error) => Self::Discard(error),
        }
    }

    /// Adds a chunk. If the budget has no room for it, discards the whole body from here on.
    fn push(&mut self, chunk: &[u8]) {
        let Self::Collect { bytes, reservation } = self else {
            return;
        };

        match reservation.grow(chunk.len() * RESERVED_BYTES_PER_BYTE) {
            Ok(()) => bytes.extend_from_slice(chunk),
            Err(error) => *self = Self::Discard(error.into()),
        }
    }
}

/// Reads the body of a request.
///
/// The body of a refused request is also read to its end. Closing a socket with unread data resets
/// the connection, and the client could then lose the response with the error.
pub(super) async fn read(body: Body, admission: &Admission) -> Result<Bytes, BodyError> {
    let bytes_max = match admission {
        Admission::Public => UNRESERVED_BYTES_MAX,
        Admission::Admitted(_) | Admission::Refused(_) => BYTES_MAX,
    };

    let mut sink = Sink::new(admission);
    match timeout(WAIT_MAX, read_to_end(body, bytes_max, &mut sink)).await {
        Ok(result) => result?,
        Err(_elapsed) => return Err(BodyError::Unreadable { bytes_max }),
    }

    match sink {
        Sink::Collect { bytes, reservation } => Ok(reservation.attach(bytes.into())),
        Sink::Discard(error) => Err(BodyError::Refused(error)),
    }
}

/// Passes the chunks of a body to `sink`. Fails if the body breaks off or exceeds `bytes_max`.
async fn read_to_end(body: Body, bytes_max: usize, sink: &mut Sink) -> Result<(), BodyError> {
    let mut chunks = body.into_data_stream();
    let mut size_bytes = 0;

    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else {
            return Err(BodyError::Unreadable { bytes_max });
        };

        size_bytes += chunk.len();
        if size_bytes > bytes_max {
            return Err(BodyError::Unreadable { bytes_max });
        }
        sink.push(&chunk);
    }

    Ok(())
}
