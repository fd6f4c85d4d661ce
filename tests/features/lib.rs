//! Enables the features that the tests need in the dependencies of the broker. This crate has no
//! code.
//!
//! Cargo unifies the features of all default members, but those of dev-dependencies only when it
//! builds tests. Without this crate, `cargo test` would compile the broker again after `cargo run`.
//! `tests/tidy.rs` checks that the list is complete.
//!
//! A build with `-p ottla`, as for the packages and the images, does not have these features.
