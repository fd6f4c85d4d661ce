//! Responses that consist of JSON lines and have no time limit.
//!
//! The items of the handler alternate with heartbeats. The last line reports the end or an error,
//! so the browser can tell a complete stream from a broken connection.
//!
//! A `Call` is a request that has passed the permission checks of its route.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::HeaderValue;
use axum::response::Response;
use futures::StreamExt;
use futures::stream::unfold;
use serde::Serialize;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::Call;
use crate::error::Error;
use crate::json;
use crate::scan_threads::{Item, ItemStream};

pub(super) const CONTENT_TYPE: &str = "application/x-ndjson";
/// Heartbeats keep proxies from closing the connection. The session and the ACLs are checked before
/// each line, so this is also the longest time that a stream outlives them.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Encodes an item of a stream.
pub type Encode<T> = fn(&Call, &T) -> Result<Item, Error>;

/// The result of a stream's handler, with items of type `T`.
pub struct Items<T> {
    pub(super) stream: ItemStream,
    item_type: PhantomData<fn(&T)>,
}

impl<T: Serialize> Items<T> {
    /// Passes the encoder to `start`, so the stream can only send the type that the OpenAPI file
    /// describes.
    pub fn new(start: impl FnOnce(Encode<T>) -> ItemStream) -> Self {
        let encode: Encode<T> =
            |call, item| json::to_reserved(&call.account, &Line::Item { item }, b"\n").map(Item);
        Self {
            stream: start(encode),
            item_type: PhantomData,
        }
    }
}

/// One line of a stream.
#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Line<T> {
    Item { item: T },
    Heartbeat,
    End,
    Error { error: Error },
}

/// The state of a response between two lines.
struct Running {
    call: Call,
    items: ItemStream,
    heartbeats: Interval,
}

/// The next line of a response.
enum NextLine {
    /// An item, which the handler has already encoded.
    Item(Item),
    /// A heartbeat, the end or an error, which is not encoded yet.
    Control(Line<()>),
}

impl Running {
    /// Waits for the next item or heartbeat.
    async fn next_line(&mut self) -> NextLine {
        let line = tokio::select! {
            _ = self.heartbeats.tick() => NextLine::Control(Line::Heartbeat),
            item = self.items.next() => match item {
                Some(Ok(item)) => NextLine::Item(item),
                Some(Err(error)) => {
                    let error = self.call.explain(error);
                    NextLine::Control(Line::Error { error })
                }
                None => NextLine::Control(Line::End),
            },
        };

        // The session may have ended during the wait, or an ACL may have been deleted. The user
        // then gets the error instead of the line.
        if let Err(error) = self.call.check_again() {
            return NextLine::Control(Line::Error { error });
        }
        line
    }

    /// Returns the next encoded line, and the state for the following one unless the stream ends.
    async fn advance(mut self) -> Option<(Bytes, Option<Self>)> {
        let line = match self.next_line().await {
            NextLine::Item(Item(bytes)) => return Some((bytes, Some(self))),
            NextLine::Control(line) => line,
        };

        // If this fails, the browser notices that the last line is missing.
        let mut bytes = json::to_vec(&line).ok()?;
        bytes.push(b'\n');

        let is_last = !matches!(line, Line::Heartbeat);
        let next = if is_last { None } else { Some(self) };
        Some((bytes.into(), next))
    }
}

/// Returns a response that streams `items` for as long as `call` passes its checks.
pub(super) fn response(call: Call, items: ItemStream) -> Response {
    let mut heartbeats = interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let running = Running {
        call,
        items,
        heartbeats,
    };
    let lines = unfold(Some(running), |running: Option<Running>| async move {
        running?.advance().await
    });

    let mut response = Response::new(Body::from_stream(lines.map(Ok::<Bytes, Infallible>)));
    for (name, value) in [
        ("content-type", CONTENT_TYPE),
        // The connection no longer counts towards the connection limit, so it must end with the
        // stream.
        ("connection", "close"),
        // Turns off the buffering of nginx.
        ("x-accel-buffering", "no"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
