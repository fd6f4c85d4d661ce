//! Quotas of users, clients and IP addresses.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, check, text};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum QuotaEntityKind {
    User,
    ClientId,
    Ip,
}

/// A user, a client id, both, or an IP address. A name of `None` selects the default entity of its
/// type.
pub type QuotaEntity = BTreeMap<QuotaEntityKind, Option<String>>;

/// Filter for one component of a quota entity. The variants correspond to the match types 0, 1 and
/// 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaMatch {
    Name(String),
    Default,
    Any,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Quota {
    pub entity: QuotaEntity,
    /// Limits by their names, such as `producer_byte_rate`.
    pub limits: BTreeMap<String, f64>,
}

impl QuotaEntityKind {
    const ALL: [Self; 3] = [Self::User, Self::ClientId, Self::Ip];

    /// Returns the name of the entity type in the protocol.
    fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::ClientId => "client-id",
            Self::Ip => "ip",
        }
    }

    /// Parses the name of an entity type in the protocol.
    fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Client {
    /// Returns the quotas of the entities that have exactly the components in `filter`. An empty
    /// filter returns all quotas.
    pub async fn quotas(
        &self,
        filter: &[(QuotaEntityKind, QuotaMatch)],
    ) -> Result<Vec<Quota>, ClientError> {
        let component = |(kind, condition): &(QuotaEntityKind, QuotaMatch)| {
            let (match_type, name) = match condition {
                QuotaMatch::Name(name) => (0, Some(text(name))),
                QuotaMatch::Default => (1, None),
                QuotaMatch::Any => (2, None),
            };
            ComponentData::default()
                .with_entity_type(text(kind.name()))
                .with_match_type(match_type)
                .with_match(name)
        };
        // A strict filter excludes entities with further components. An empty filter must therefore
        // not be strict, or it would match nothing.
        let request = DescribeClientQuotasRequest::default()
            .with_components(filter.iter().map(component).collect())
            .with_strict(!filter.is_empty());

        let response = self
            .retry(|| async {
                let response = self.any_or_controller(&request).await?;
                check(response.error_code, response.error_message.as_ref())?;
                Ok(response)
            })
            .await?;

        Ok(response.entries.into_iter().flatten().map(quota).collect())
    }

    /// Sets the limits of an entity, or removes those without a value. Other limits keep their
    /// values.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(String, Option<f64>)],
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let component = |(kind, name): (&QuotaEntityKind, &Option<String>)| {
            EntityData::default()
                .with_entity_type(text(kind.name()))
                .with_entity_name(name.as_ref().map(text))
        };
        let operation = |(name, value): &(String, Option<f64>)| {
            OpData::default()
                .with_key(text(name))
                // The broker ignores the value of a removal.
                .with_value(value.unwrap_or_default())
                .with_remove(value.is_none())
        };

        let entry = EntryData::default()
            .with_entity(entity.iter().map(component).collect())
            .with_ops(changes.iter().map(operation).collect());
        let request = AlterClientQuotasRequest::default()
            .with_entries(vec![entry])
            .with_validate_only(validate_only);

        self.retry(|| async {
            for entry in self.any_or_controller(&request).await?.entries {
                check(entry.error_code, entry.error_message.as_ref())?;
            }
            Ok(())
        })
        .await
    }
}

/// Converts an entry of a DescribeClientQuotas response. Omits components of unknown entity types.
fn quota(entry: describe_client_quotas_response::EntryData) -> Quota {
    let components = entry.entity.iter().filter_map(|component| {
        let kind = QuotaEntityKind::parse(&component.entity_type)?;
        let name = component.entity_name.as_ref().map(ToString::to_string);
        Some((kind, name))
    });

    let limits = entry
        .values
        .iter()
        .map(|limit| (limit.key.to_string(), limit.value));

    Quota {
        entity: components.collect(),
        limits: limits.collect(),
    }
}
