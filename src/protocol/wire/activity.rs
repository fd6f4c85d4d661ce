//! DescribeActivity, a request that only Ottla has (decision 23). It returns which applications use
//! a broker, which connections and requests the broker has refused, and time series of the last
//! day.
//!
//! Request and response have headers without tagged fields. The request body is a [`Query`] as
//! JSON. The response body is an error code of two bytes and a [`Report`] as JSON.
//!
//! Apache Kafka logs an error and closes the connection when it receives an unknown API key. A
//! client therefore sends the request only to nodes whose ApiVersions response has the tagged field
//! [`TAG`].

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_activity::{Query, Report};
use ottla_base::ErrorCode;

use crate::peer_call::PeerResponseBody;
use crate::{Body, PeerRequest, WireError};

/// "OT" in ASCII. Kafka assigns its keys in sequence, and has fewer than 100.
pub const KEY: i16 = 0x4f54;
pub const VERSION: i16 = 0;
/// Tag of an empty field in the ApiVersions response.
pub const TAG: i32 = KEY as i32;
/// Only clients with this software name receive [`TAG`].
pub const SOFTWARE_NAME: &str = "ottla";

const QUERY_BYTES_MAX: usize = 128 << 10;
const REPORT_BYTES_MAX: usize = 8 << 20;

/// A DescribeActivity request.
pub struct ActivityRequest<'a>(pub &'a Query);

/// The response to an [`ActivityRequest`].
pub struct ActivityResponse {
    pub error_code: i16,
    /// Empty after an error.
    pub report: Report,
}

impl PeerRequest for ActivityRequest<'_> {
    const KEY: i16 = KEY;
    const VERSION_MAX: i16 = VERSION;
    type Response = ActivityResponse;

    fn write_body(&self, _version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        serde_json::to_writer(frame.writer(), self.0).map_err(WireError::unencodable)
    }
}

impl PeerResponseBody for ActivityResponse {
    const CHECKS_LENGTHS: bool = true;

    fn decode_response(_version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        let error_code = body.try_get_i16().map_err(|_| WireError::Truncated)?;
        if body.len() > REPORT_BYTES_MAX {
            let reason = format!("report of {} bytes", body.len());
            return Err(WireError::Malformed(reason));
        }

        let report = serde_json::from_slice(body).map_err(WireError::malformed)?;
        Ok(Self { error_code, report })
    }
}

/// Decodes the body of a request. Returns `None` if it is invalid or exceeds the limits.
pub fn decode_query(body: &[u8]) -> Option<Query> {
    if body.len() > QUERY_BYTES_MAX {
        return None;
    }

    let query: Query = serde_json::from_slice(body).ok()?;
    (query.series.len() <= Query::SERIES_MAX).then_some(query)
}

/// Encodes the body of a response. A report of more than 8 MiB would be rejected by the client, so
/// its lists are halved until it fits. This ends, because repeated halving empties the report.
pub fn encode_response(error: ErrorCode, mut report: Report) -> Result<Body, WireError> {
    loop {
        let mut body = error.code().to_be_bytes().to_vec();
        serde_json::to_writer(&mut body, &report).map_err(WireError::unencodable)?;
        if body.len() <= REPORT_BYTES_MAX {
            return Ok(Body::from(Bytes::from(body)));
        }

        report.halve();
    }
}

#[cfg(test)]
mod tests {
    use ottla_activity::{Application, PartitionTraffic};

    use super::*;

    fn round_trip(report: Report) -> Report {
        let body = encode_response(ErrorCode::None, report).unwrap();
        let mut bytes = body.into_bytes().unwrap();
        let response = ActivityResponse::decode_response(VERSION, &mut bytes).unwrap();
        response.report
    }

    #[test]
    fn a_large_report_keeps_the_latest_applications() {
        let application = |last_seen_ms| Application {
            client_id: Some("x".repeat(100_000)),
            last_seen_ms,
            ..Application::default()
        };
        let report = Report {
            applications: (0..100).map(application).collect(),
            ..Report::default()
        };

        let report = round_trip(report);

        assert!(report.is_truncated);
        assert_eq!(report.applications.len(), 50);
        assert_eq!(report.applications[0].last_seen_ms, 99);
    }

    #[test]
    fn a_large_report_keeps_the_traffic_of_the_first_partitions() {
        let row = |partition| PartitionTraffic {
            topic: "x".repeat(100_000),
            partition,
            ..PartitionTraffic::default()
        };
        let report = Report {
            traffic: (0..100).map(row).collect(),
            ..Report::default()
        };

        let report = round_trip(report);

        assert!(report.is_truncated && report.traffic.into_iter().eq((0..50).map(row)));
    }
}
