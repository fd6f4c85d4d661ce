//! The latest refused connections and requests. Repetitions of a refusal are merged.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::applications::application_id;
use crate::{ResourceKind, shorten};

const REFUSALS_MAX: usize = 1_000;

/// Reason for a refusal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(
    feature = "json-schema",
    derive(schemars::JsonSchema),
    schemars(rename = "RefusalCause")
)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Cause {
    Tls {
        reason: String,
    },
    Sasl {
        reason: String,
    },
    /// `operation` is a name such as `Write` or `DescribeConfigs`.
    Acl {
        operation: String,
        resource: ResourceKind,
        name: String,
    },
    /// A client quota has delayed a request of this API.
    Quota {
        api: String,
    },
    ConnectionLimit {
        reason: String,
    },
    /// A batch exceeds `max.message.bytes`, or the size of a segment.
    RecordTooLarge {
        topic: String,
    },
    /// A request exceeds `socket.request.max.bytes`, or `sasl.server.max.receive.size` before
    /// authentication.
    RequestTooLarge {
        bytes_max: usize,
    },
    /// The broker does not support this version of an API. Usually, the client is older than
    /// Apache Kafka 2.1.
    UnsupportedVersion {
        api: String,
        version: i16,
    },
    /// A cause that only newer versions of Ottla know.
    #[serde(other)]
    Unknown,
}

/// The client whose connection or request was refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct RefusedClient {
    pub host: IpAddr,
    pub listener: String,
    /// `None` before authentication.
    pub principal: Option<String>,
    /// Without a trailing number or UUID, like that of an application. `None` if the refusal is not
    /// about one request.
    pub client_id: Option<String>,
}

/// All refusals of a client with the same cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Refusal {
    pub client: RefusedClient,
    pub cause: Cause,
    pub count: u64,
    pub first_ms: i64,
    pub last_ms: i64,
}

/// The 1,000 refusals that occurred most recently.
#[derive(Default)]
pub struct Refusals {
    /// By the sequence number of their last occurrence.
    by_age: BTreeMap<u64, Refusal>,
    /// The key in `by_age` of each client and cause.
    sequences: HashMap<(RefusedClient, Cause), u64>,
    /// Sequence number of the latest occurrence.
    sequence: u64,
}

impl Refusals {
    /// Counts a refusal, and makes it the latest.
    pub fn record(&mut self, mut client: RefusedClient, mut cause: Cause, now_ms: i64) {
        client.client_id = client.client_id.map(|id| application_id(&id).to_owned());
        if let Some(principal) = &mut client.principal {
            shorten(principal);
        }
        if let Some(text) = cause.text() {
            shorten(text);
        }

        // A repetition moves the earlier refusal to the new sequence number.
        self.sequence += 1;
        let key = (client.clone(), cause.clone());
        let previous_sequence = self.sequences.insert(key, self.sequence);
        let previous = previous_sequence.and_then(|sequence| self.by_age.remove(&sequence));
        let (count, first_ms) = match previous {
            Some(previous) => (previous.count + 1, previous.first_ms),
            None => (1, now_ms),
        };

        let refusal = Refusal {
            client,
            cause,
            count,
            first_ms,
            last_ms: now_ms,
        };
        self.by_age.insert(self.sequence, refusal);

        if self.by_age.len() > REFUSALS_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.sequences.remove(&(oldest.client, oldest.cause));
        }
    }

    /// Returns the refusals, the latest first.
    pub fn latest(&self) -> Vec<Refusal> {
        self.by_age.values().rev().cloned().collect()
    }
}

impl Cause {
    /// Returns the resource that the cause names.
    pub fn resource(&self) -> Option<(ResourceKind, &str)> {
        match self {
            Self::Acl { resource, name, .. } => Some((*resource, name)),
            Self::RecordTooLarge { topic } => Some((ResourceKind::Topic, topic)),
            _ => None,
        }
    }

    /// Returns the text that the client can influence.
    fn text(&mut self) -> Option<&mut String> {
        match self {
            Self::Tls { reason } | Self::Sasl { reason } | Self::ConnectionLimit { reason } => {
                Some(reason)
            }
            Self::Acl { name, .. } | Self::RecordTooLarge { topic: name } => Some(name),
            Self::Quota { .. }
            | Self::RequestTooLarge { .. }
            | Self::UnsupportedVersion { .. }
            | Self::Unknown => None,
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tls { reason } => write!(f, "TLS: {reason}"),
            Self::Sasl { reason } => write!(f, "SASL: {reason}"),
            Self::Acl {
                operation,
                resource,
                name,
            } => write!(f, "ACL: {operation} on {resource:?} {name} is denied"),
            Self::Quota { api } => write!(f, "quota: {api} requests are throttled"),
            Self::ConnectionLimit { reason } => write!(f, "connection limit: {reason}"),
            Self::RecordTooLarge { topic } => {
                write!(f, "record too large for topic {topic} (max.message.bytes)")
            }
            Self::RequestTooLarge { bytes_max } => {
                write!(f, "request larger than {bytes_max} bytes")
            }
            Self::UnsupportedVersion { api, version } => {
                write!(f, "unsupported version {version} of {api}")
            }
            Self::Unknown => f.write_str("unknown cause; the broker is newer than this program"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_merged_and_the_oldest_refusals_are_removed() {
        let mut refusals = Refusals::default();
        let mut record = |client_id: String, topic: String, now_ms| {
            let client = RefusedClient {
                host: [127, 0, 0, 1].into(),
                listener: "L".to_owned(),
                principal: None,
                client_id: Some(client_id),
            };
            refusals.record(client, Cause::RecordTooLarge { topic }, now_ms);
        };

        for n in 0..3000 {
            record("hostile".to_owned(), format!("{n}{}", "x".repeat(1000)), n);
            record(format!("shop-{n}"), "orders".to_owned(), n);
        }

        let latest = refusals.latest();
        assert_eq!((latest.len(), refusals.sequences.len()), (1000, 1000));
        assert_eq!(
            (latest[0].count, latest[0].first_ms, latest[0].last_ms),
            (3000, 0, 2999)
        );
        assert_eq!(latest[999].last_ms, 2001);
        assert_eq!(latest[1].cause.resource().unwrap().1.len(), 256);
    }
}
