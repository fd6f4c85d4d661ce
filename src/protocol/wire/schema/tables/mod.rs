//! Structure of all requests and responses of Apache Kafka 4.4.0. Written by `generate.py`.

mod requests_00;
mod requests_20;
mod requests_40;
mod requests_60;
mod requests_80;
mod responses_00;
mod responses_20;
mod responses_40;
mod responses_60;
mod responses_80;

use super::Message;

pub const REQUESTS: &[&[Message]] = &[
    requests_00::MESSAGES,
    requests_20::MESSAGES,
    requests_40::MESSAGES,
    requests_60::MESSAGES,
    requests_80::MESSAGES,
];

pub const RESPONSES: &[&[Message]] = &[
    responses_00::MESSAGES,
    responses_20::MESSAGES,
    responses_40::MESSAGES,
    responses_60::MESSAGES,
    responses_80::MESSAGES,
];
