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

pub(super) enum BodyError {
    /// The body is incomplete, or larger than this number of bytes.
    TooLarge(usize),
    /// The request was not admitted, or its body does not fit in the budget.
    Refused(Error),
}

impl IntoResponse for BodyError {
    fn into_response(self) -> Response {
        match self {
            Self::TooLarge(bytes_max) => {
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

/// Reads the body of a request. `admitted` is the account of the request, `None` for a route that
/// needs no login, or the error with which the router has refused the request.
///
/// The body of a refused request is also read to its end. Closing a socket with unread data resets
/// the connection, and the client could then lose the response with the error.
pub(super) async fn read(
    body: Body,
    admitted: Result<Option<&Account>, &Error>,
) -> Result<Bytes, BodyError> {
    let bytes_max = match admitted {
        Ok(None) => UNRESERVED_BYTES_MAX,
        _ => BYTES_MAX,
    };

    // The reservation starts empty, and grows as the chunks arrive.
    let reservation = match admitted {
        Ok(Some(account)) => account.reserve(0),
        Ok(None) => Ok(Reservation::default()),
        Err(error) => Err(error.clone()),
    };
    let mut sink = match reservation {
        Ok(reservation) => Sink::Collect {
            bytes: Vec::new(),
            reservation,
        },
        Err(error) => Sink::Discard(error),
    };

    let reading = read_to_end(body, bytes_max, &mut sink);
    let is_complete = timeout(WAIT_MAX, reading).await.unwrap_or(false);
    if !is_complete {
        return Err(BodyError::TooLarge(bytes_max));
    }

    match sink {
        Sink::Collect { bytes, reservation } => Ok(reservation.attach(bytes.into())),
        Sink::Discard(error) => Err(BodyError::Refused(error)),
    }
}

/// Passes the chunks of a body to `sink`. Returns false if the body breaks off or exceeds
/// `bytes_max`.
async fn read_to_end(body: Body, bytes_max: usize, sink: &mut Sink) -> bool {
    let mut chunks = body.into_data_stream();
    let mut size_bytes = 0;

    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else {
            return false;
        };

        size_bytes += chunk.len();
        if size_bytes > bytes_max {
            return false;
        }
        sink.push(&chunk);
    }

    true
}
