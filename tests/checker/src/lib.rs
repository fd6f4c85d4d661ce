//! Records the requests and responses of Kafka clients, and checks whether they are consistent with
//! one log.
//!
//! Reading order: [`history`] (operations with their outcomes and times), [`notation`] (the same as
//! text, one line each), [`judge`] (the rules, pure), [`connection`] and [`clients`] (the clients
//! that produce a history). The judge shares no code with the broker, not even for records and the
//! protocol, so that it does not share its mistakes. `docs/developing/checker.md` describes how to
//! run the checker and what it was tested on.

pub mod clients;
pub mod connection;
pub mod history;
pub mod judge;
pub mod notation;
