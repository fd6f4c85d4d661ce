//! Requests that old brokers do not support, and the errors for them.

use bytes::BytesMut;
use ottla_config::Address;
use ottla_peers::PeerError;
use ottla_wire::{PeerRequest, WireError, schema};

/// Kafka release that introduced each API version, as (API, version, release). Version 0 stands for
/// the API itself. The table only lists requests that brokers from Kafka 2.8 on may lack.
const RELEASES: &[(&str, i16, &str)] = &[
    ("ListOffsets", 7, "3.0"),
    ("ListOffsets", 8, "3.5"),
    ("ListOffsets", 9, "3.9"),
    ("ListOffsets", 11, "4.2"),
    ("CreateDelegationToken", 0, "3.6 in KRaft mode"),
    ("CreateDelegationToken", 3, "3.3"),
    ("RenewDelegationToken", 0, "3.6 in KRaft mode"),
    ("ExpireDelegationToken", 0, "3.6 in KRaft mode"),
    ("DescribeDelegationToken", 0, "3.6 in KRaft mode"),
    ("AlterPartitionReassignments", 1, "4.1"),
    ("DescribeUserScramCredentials", 0, "3.5 in KRaft mode"),
    ("AlterUserScramCredentials", 0, "3.5 in KRaft mode"),
    ("DescribeQuorum", 0, "3.3 in KRaft mode"),
    ("DescribeCluster", 0, "3.7 for controllers"),
    ("DescribeCluster", 1, "3.7"),
    ("UnregisterBroker", 0, "3.3 in KRaft mode"),
    ("DescribeTransactions", 0, "3.0"),
    ("ListTransactions", 0, "3.0"),
    ("ListTransactions", 1, "3.8"),
    ("ListTransactions", 2, "4.1"),
    ("ConsumerGroupHeartbeat", 0, "4.0"),
    ("ShareGroupHeartbeat", 0, "4.1"),
    ("ShareGroupDescribe", 0, "4.1"),
    ("AddRaftVoter", 0, "3.9 in KRaft mode"),
    ("RemoveRaftVoter", 0, "3.9 in KRaft mode"),
    ("StreamsGroupDescribe", 0, "4.1"),
    ("StreamsGroupDescribe", 1, "4.4"),
    ("DescribeShareGroupOffsets", 0, "4.1"),
    ("AlterShareGroupOffsets", 0, "4.1"),
    ("DeleteShareGroupOffsets", 0, "4.1"),
    ("UnregisterController", 0, "4.4"),
];

/// Wraps a request that needs at least `version` of its API. Encoding fails for older versions.
pub(crate) struct AtLeast<R> {
    pub version: i16,
    pub request: R,
}

impl<R: PeerRequest> PeerRequest for AtLeast<R> {
    const KEY: i16 = R::KEY;
    const VERSION_MAX: i16 = R::VERSION_MAX;
    type Response = R::Response;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        if version < self.version {
            // The error names the required version, not the node's, because that is the key in
            // `RELEASES`.
            return Err(WireError::UnsupportedVersion {
                key: Self::KEY,
                version: self.version,
            });
        }
        self.request.write_body(version, frame)
    }
}

/// An API version that a node does not support.
struct MissingVersion<'a> {
    address: &'a Address,
    key: i16,
    /// Version that the request needs, or 0 if the node lacks the whole API.
    version: i16,
}

impl<'a> MissingVersion<'a> {
    /// Returns `None` if the error has another cause.
    fn from_error(error: &'a PeerError) -> Option<Self> {
        match error {
            // The node lacks the whole API.
            PeerError::UnsupportedVersion { address, key } => Some(Self {
                address,
                key: *key,
                version: 0,
            }),
            // The node has the API, but its version is too old to encode the request, as with
            // `AtLeast`.
            PeerError::Wire {
                address,
                source: WireError::UnsupportedVersion { key, version },
            } => Some(Self {
                address,
                key: *key,
                version: *version,
            }),
            _ => None,
        }
    }

    /// Returns a text that names the required release, or `None` if [`RELEASES`] does not list it.
    fn describe(&self) -> Option<String> {
        let name = schema::message(self.key)?.name;
        let (_, _, release) = RELEASES
            .iter()
            .find(|(api, since, _)| *api == name && *since == self.version)?;

        let address = self.address;
        let version = match self.version {
            0 => String::new(),
            version => format!("version {version} of "),
        };
        Some(format!(
            "{address} does not support {version}{name}, which requires Apache Kafka {release}"
        ))
    }
}

/// Returns whether the node lacks the API, or the version that the request needs.
pub(crate) fn is_unsupported(error: &PeerError) -> bool {
    MissingVersion::from_error(error).is_some()
}

/// Describes an error of a node. If the node is too old, the text names the release that the
/// request requires.
pub(crate) fn describe(error: &PeerError) -> String {
    if let Some(missing) = MissingVersion::from_error(error)
        && let Some(description) = missing.describe()
    {
        return description;
    }

    match error {
        // The `Display` output of these errors names a listener, which only brokers and controllers
        // have.
        PeerError::Tls {
            address, source, ..
        } => format!("TLS handshake with {address} failed: {source}"),
        PeerError::Login {
            address,
            mechanism,
            source,
            ..
        } => format!("{address} rejected {mechanism} authentication: {source}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_required_release() {
        let address: Address = "localhost:9092".parse().expect("an address");
        let source = WireError::UnsupportedVersion {
            key: 66,
            version: 2,
        };

        assert_eq!(
            describe(&PeerError::Wire { address, source }),
            "localhost:9092 does not support version 2 of ListTransactions, which requires Apache \
             Kafka 4.1"
        );
    }
}
