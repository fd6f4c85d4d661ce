//! Pending responses of a connection, in the order of the requests.
//!
//! Responses are polled concurrently and returned in order. Most connections have a single request
//! in flight, which is stored directly; the queue for more needs an allocation and several shared
//! counters per entry.
//!
//! A Fetch response can refer to recently appended records in the buffer of the Produce request
//! that delivered them. `release_buffers` replaces these references by ranges of the log files, so
//! that a response that has to wait does not keep those buffers allocated.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, Stream, StreamExt};
use ottla_wire::Response;

/// A stream of the responses to the started requests.
///
/// From the oldest to the newest, the requests are in `first`, `done` and `others`. Each of the
/// three can be empty. A response leaves the stream from the first of them that is not empty.
#[derive(Default)]
pub struct InFlight {
    /// A request that was started while nothing else was in flight.
    first: Option<PendingResponse>,
    /// Completed responses that wait for `first`, or for space in the outbound queue.
    done: VecDeque<Completed>,
    /// Requests that were started behind another request.
    others: FuturesOrdered<PendingResponse>,
    request_bytes: usize,
}

/// A response and the size of its request.
struct Completed {
    response: Response,
    request_bytes: usize,
}

impl Completed {
    /// Prepares the response for a long wait, during which it must not retain the buffers of
    /// Produce requests.
    fn release_buffers(&mut self) {
        if let Some(body) = &mut self.response.body {
            body.release_buffers();
        }
    }
}

impl InFlight {
    pub fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.done.len() + self.others.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Total size of the requests in flight. A request may occupy its memory until it is answered.
    pub fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Adds the future response to a request of `request_bytes`.
    pub fn push(&mut self, response: BoxFuture<'static, Response>, request_bytes: usize) {
        let is_behind_others = !self.is_empty();
        let pending = PendingResponse {
            response: Awaited::Waiting(response),
            request_bytes,
            is_behind_others,
        };

        self.request_bytes += request_bytes;
        if is_behind_others {
            self.others.push_back(pending);
        } else {
            self.first = Some(pending);
        }
    }

    /// Adds a completed response that must wait for earlier ones.
    pub fn push_ready(&mut self, response: Response) {
        self.others.push_back(PendingResponse {
            response: Awaited::Ready(Some(response)),
            request_bytes: 0,
            is_behind_others: true,
        });
    }

    /// Returns the next response in request order.
    ///
    /// `may_respond` is false while too many bytes wait for the socket. The requests then continue
    /// to run, but the result is always `Pending`.
    pub fn poll_response(
        &mut self,
        may_respond: bool,
        context: &mut Context<'_>,
    ) -> Poll<Option<Response>> {
        if may_respond {
            return self.poll_next_unpin(context);
        }

        self.poll_without_responding(context);
        Poll::Pending
    }

    /// Runs all requests, and keeps their responses in `done`. The fetches of followers wake each
    /// other, so a fetch that is not polled could delay other connections.
    fn poll_without_responding(&mut self, context: &mut Context<'_>) {
        if let Some(first) = &mut self.first {
            let polled = Pin::new(first).poll(context);
            if let Poll::Ready(mut completed) = polled {
                completed.release_buffers();
                self.first = None;
                self.done.push_front(completed);
            }
        }

        self.poll_others(context);
    }

    /// Runs the later requests, and moves their responses to `done` in order.
    fn poll_others(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(completed)) = self.others.poll_next_unpin(context) {
            self.done.push_back(completed);
        }
    }

    /// Stops counting the request of a response that leaves the queue.
    fn finish_response(&mut self, completed: Completed) -> Response {
        self.request_bytes -= completed.request_bytes;
        completed.response
    }
}

impl Stream for InFlight {
    type Item = Response;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Response>> {
        let this = self.get_mut();

        if let Some(first) = &mut this.first {
            let Poll::Ready(completed) = Pin::new(first).poll(context) else {
                // The later requests must continue, because the first one may depend on them.
                this.poll_others(context);
                return Poll::Pending;
            };
            this.first = None;
            return Poll::Ready(Some(this.finish_response(completed)));
        }

        let next = match this.done.pop_front() {
            Some(completed) => Some(completed),
            None => ready!(Pin::new(&mut this.others).poll_next(context)),
        };
        Poll::Ready(next.map(|completed| this.finish_response(completed)))
    }
}

/// A pending response and the size of its request.
struct PendingResponse {
    response: Awaited,
    request_bytes: usize,
    /// Whether earlier requests were in flight when this one was added. Its response may then wait
    /// long for theirs.
    is_behind_others: bool,
}

/// A response that was complete when it was added, or the future that produces it.
enum Awaited {
    /// `None` after `poll` has taken the response. A completed future is not polled again.
    Ready(Option<Response>),
    Waiting(BoxFuture<'static, Response>),
}

impl Future for PendingResponse {
    type Output = Completed;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Completed> {
        let this = self.get_mut();
        let response = match &mut this.response {
            Awaited::Ready(response) => response.take().unwrap_or_else(Response::none),
            Awaited::Waiting(future) => ready!(future.as_mut().poll(context)),
        };

        let mut completed = Completed {
            response,
            request_bytes: this.request_bytes,
        };
        if this.is_behind_others {
            completed.release_buffers();
        }
        Poll::Ready(completed)
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::Next;

    use super::*;
    use futures::FutureExt;
    use tokio::sync::oneshot;

    fn close(text: &str) -> Response {
        Response::close(text)
    }

    fn waiting() -> (oneshot::Sender<Response>, BoxFuture<'static, Response>) {
        let (sender, response) = oneshot::channel();
        (
            sender,
            response
                .map(|response| response.unwrap_or_else(|_| Response::none()))
                .boxed(),
        )
    }

    #[tokio::test]
    async fn responses_have_request_order() {
        let mut in_flight = InFlight::default();
        let (first, response) = waiting();
        in_flight.push(response, 100);
        let (second, response) = waiting();
        in_flight.push(response, 100);
        in_flight.push_ready(close("third"));
        let (fourth, response) = waiting();
        in_flight.push(response, 100);

        second.send(close("second")).ok();
        assert!(in_flight.next().now_or_never().is_none());
        assert_eq!(in_flight.len(), 4);

        first.send(close("first")).ok();
        let mut responses = Vec::new();
        for _ in 0..3 {
            responses.extend(in_flight.next().await.map(|response| match response.then {
                Next::Close(text) => text,
                _ => "another answer".to_owned(),
            }));
        }
        assert_eq!(responses, ["first", "second", "third"]);

        assert!(in_flight.next().now_or_never().is_none());
        fourth.send(close("fourth")).ok();
        assert!(in_flight.next().await.is_some());
        assert!(in_flight.is_empty() && in_flight.next().await.is_none());
    }

    #[tokio::test]
    async fn later_requests_run_while_the_first_one_waits() {
        let mut in_flight = InFlight::default();
        let (first, response) = waiting();
        in_flight.push(response, 100);
        in_flight.push(
            async move {
                first
                    .send(close("by the second"))
                    .map_or_else(|_| Response::none(), |()| close("second"))
            }
            .boxed(),
            50,
        );

        assert_eq!(in_flight.request_bytes(), 150);
        assert!(in_flight.next().await.is_some());
        assert_eq!(in_flight.request_bytes(), 50);
        assert!(in_flight.next().await.is_some());
        assert_eq!(in_flight.request_bytes(), 0);
    }
}
