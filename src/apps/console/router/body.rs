//! Request bodies. A body arrives before its connection is exempt from the limit, so slow senders
//! can be displaced.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use ottla_peers::Reservation;
use tokio::time::timeout;

use crate::budget::Account;
use crate::error::Error;

/// Maximum size of a body, and the time in which it must arrive.
const BYTES_MAX: usize = 2 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a body that the budget does not cover, such as that of a login.
const UNRESERVED_BYTES_MAX: usize = 16 << 10;
/// Memory for each byte of a body: its parsed form, and the copies in a preview.
const GROWTH: usize = 16;

pub(super) enum BodyError {
    /// The body is incomplete, or larger than this number of bytes.
    TooLarge(usize),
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

/// Reads the body of a request that is admitted with or without an account. The body of a refused
/// request is read and discarded, because closing a socket with unread data resets the connection,
/// and the client could lose the response.
pub(super) async fn read(
    body: Body,
    admitted: Result<Option<&Account>, &Error>,
) -> Result<Bytes, BodyError> {
    let bytes_max = match admitted {
        Ok(None) => UNRESERVED_BYTES_MAX,
        _ => BYTES_MAX,
    };
    let reservation = match admitted {
        Ok(Some(account)) => account.reserve(0),
        Ok(None) => Ok(Reservation::default()),
        Err(error) => Err(error.clone()),
    };
    let mut kept = reservation.map(|reservation| (Vec::new(), reservation));
    let (mut parts, mut size_bytes) = (body.into_data_stream(), 0);
    let reading = async {
        while let Some(part) = parts.next().await {
            let part = part.ok()?;
            size_bytes += part.len();
            if size_bytes > bytes_max {
                return None;
            }
            if let Ok((bytes, reservation)) = &mut kept {
                match reservation.grow(part.len() * GROWTH) {
                    Ok(()) => bytes.extend_from_slice(&part),
                    Err(error) => kept = Err(error.into()),
                }
            }
        }
        Some(())
    };
    let complete = timeout(WAIT_MAX, reading).await.ok().flatten();
    complete.ok_or(BodyError::TooLarge(bytes_max))?;
    let (bytes, reservation) = kept.map_err(BodyError::Refused)?;
    Ok(reservation.attach(bytes.into()))
}
