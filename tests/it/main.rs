//! Integration tests: a real broker in the test process, real sockets, and as clients librdkafka
//! and one that implements only the protocol.

// This whole crate is test code, so helper functions may panic too.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod acls;
mod activity;
mod addresses;
mod api_versions;
mod bombs;
mod check;
mod cluster;
mod command_line;
mod commands;
mod configs;
mod console;
mod crowds;
mod failed_dir;
mod fetch_sessions;
mod frozen_dir;
mod full_disk;
mod groups;
mod history;
mod hostile;
mod idempotence;
mod invalid_records;
mod librdkafka;
mod links;
mod log_files;
mod metadata_damage;
mod monitoring;
mod moves;
mod node;
mod node_connections;
mod oauth;
mod own_process;
mod planned_stop;
mod program;
mod quorum;
mod quotas;
mod records;
mod refusals;
mod registration;
mod sasl;
mod slow_follower;
mod start;
mod tls;
mod tokens;
mod topics;
mod transactions;
mod unusual_requests;
mod voters;
