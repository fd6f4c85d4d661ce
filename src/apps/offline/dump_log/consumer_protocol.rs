//! Decodes the subscriptions and assignments of classic consumer groups, which Kafka's tool also
//! shows.

use bytes::Bytes;
use ottla_base::schema::Schema;
use ottla_base::schema::json::{Json, to_json};
use ottla_coordinator::consumer_protocol::{self, Assignment, PROTOCOL_TYPE, Subscription};
use ottla_coordinator::records::GroupMetadataValue;

/// Replaces the encoded member data in the JSON of a group with its decoded contents. Data that
/// cannot be parsed stays unchanged.
pub(super) fn explain(group: &GroupMetadataValue, mut json: String) -> String {
    if group.protocol_type != PROTOCOL_TYPE {
        return json;
    }

    for member in &group.members {
        json = replace_field::<Subscription>(json, "subscription", &member.subscription);
        json = replace_field::<Assignment>(json, "assignment", &member.assignment);
    }
    json
}

/// Replaces the value of the first field `name` that contains `bytes` with their contents as a `T`.
fn replace_field<T: Schema + Json>(json: String, name: &str, bytes: &Bytes) -> String {
    let Ok((version, message)) = consumer_protocol::decode::<T>(bytes) else {
        return json;
    };

    // The JSON of the group is already text, so the field is found by serializing its bytes in the
    // same way. The version has no effect on bytes.
    let encoded = format!("\"{name}\":{}", to_json(bytes, 0));
    let decoded = format!("\"{name}\":{}", to_json(&message, version));
    json.replacen(&encoded, &decoded, 1)
}
