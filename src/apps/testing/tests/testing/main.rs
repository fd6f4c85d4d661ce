//! Tests of the public interface, with a client that sends single requests and never retries.

// This whole crate is test code, so helper functions may panic too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod clock;
mod control;
mod faults;
mod lifecycle;
mod requests;
