//! Responses that consist of JSON lines and have no time limit.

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
pub struct Items<T>(pub(super) ItemStream, PhantomData<fn(&T)>);

impl<T: Serialize> Items<T> {
    /// Passes the encoder to `start`, so the stream can only send the type that the OpenAPI file
    /// describes.
    pub fn new(start: impl FnOnce(Encode<T>) -> ItemStream) -> Self {
        let encode: Encode<T> =
            |call, item| json::to_reserved(&call.account, &Line::Item { item }, b"\n").map(Item);
        Self(start(encode), PhantomData)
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

struct Running {
    call: Call,
    items: ItemStream,
    heartbeats: Interval,
}

impl Running {
    /// Returns an item, or else another line.
    async fn next_line(&mut self) -> Result<Item, Line<()>> {
        let line = tokio::select! {
            _ = self.heartbeats.tick() => Err(Line::Heartbeat),
            item = self.items.next() => match item {
                Some(Ok(item)) => Ok(item),
                Some(Err(error)) => Err(Line::Error { error: self.call.explain(error) }),
                None => Err(Line::End),
            },
        };
        self.call
            .check_again()
            .map_err(|error| Line::<()>::Error { error })?;
        line
    }
}

pub(super) fn response(call: Call, items: ItemStream) -> Response {
    let mut heartbeats = interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let running = Running {
        call,
        items,
        heartbeats,
    };
    let lines = unfold(Some(running), |running: Option<Running>| async move {
        let mut running = running?;
        let (bytes, is_last) = match running.next_line().await {
            Ok(Item(bytes)) => (bytes, false),
            Err(line) => {
                // If this fails, the browser notices that the last line is missing.
                let mut bytes = json::to_vec(&line).ok()?;
                bytes.push(b'\n');
                (bytes.into(), !matches!(line, Line::Heartbeat))
            }
        };
        Some((
            Ok::<Bytes, Infallible>(bytes),
            (!is_last).then_some(running),
        ))
    });
    let mut response = Response::new(Body::from_stream(lines));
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
