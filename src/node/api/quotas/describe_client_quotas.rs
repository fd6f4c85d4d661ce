//! DescribeClientQuotas (48), versions 0-1: returns the quotas of the entities that match a filter.
//! kafka-configs sends this request whenever it describes a user.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Problem;
use ottla_metadata::image::{ClientQuotas, QuotaEntity};

use crate::authorizer::Operation;
use crate::conversions::{message, text};
use crate::{Ctx, MaybeReady};

const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];

// Match types of a filter component.
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

pub fn handle(
    ctx: &Ctx,
    request: DescribeClientQuotasRequest,
) -> MaybeReady<DescribeClientQuotasResponse> {
    MaybeReady::Now(match describe(ctx, &request) {
        Ok(entries) => DescribeClientQuotasResponse::default().with_entries(Some(entries)),
        Err(problem) => failed(&problem),
    })
}

fn describe(ctx: &Ctx, request: &DescribeClientQuotasRequest) -> Result<Vec<EntryData>, Problem> {
    ctx.check_cluster(Operation::DescribeConfigs)?;

    let filter = parse_filter(&request.components)?;
    Ok(entries(&ctx.image().client_quotas, &filter, request.strict))
}

fn failed(problem: &Problem) -> DescribeClientQuotasResponse {
    let message = match problem.code {
        ErrorCode::ClusterAuthorizationFailed => None,
        _ => message(&problem.message),
    };

    DescribeClientQuotasResponse::default()
        .with_error_code(problem.code.code())
        .with_error_message(message)
        .with_entries(None)
}

fn entries(quotas: &ClientQuotas, filter: &Filter<'_>, is_strict: bool) -> Vec<EntryData> {
    let value = |(key, value): (&String, &f64)| {
        ValueData::default()
            .with_key(text(key.as_str()))
            .with_value(*value)
    };

    quotas
        .iter()
        .filter(|(entity, _)| matches_filter(entity, filter, is_strict))
        .map(|(entity, values)| {
            EntryData::default()
                .with_entity(entity_data(entity))
                .with_values(in_kafka_order(values.iter().map(value).collect()))
        })
        .collect()
}

/// Returns whether the entity has a matching part for each component of the filter. With
/// `is_strict`, it must have no other parts.
fn matches_filter(entity: &QuotaEntity, filter: &Filter<'_>, is_strict: bool) -> bool {
    let parts = entity.parts();
    if is_strict && parts.len() != filter.len() {
        return false;
    }

    filter.iter().all(|(filter_kind, name_filter)| {
        parts
            .iter()
            .any(|(kind, name)| kind == filter_kind && name_filter.matches(name.as_deref()))
    })
}

/// Sorts the quota values of an entity in the iteration order of Apache Kafka's hash map. The tests
/// of some clients depend on this order.
fn in_kafka_order(mut values: Vec<ValueData>) -> Vec<ValueData> {
    let mut order = [
        "consumer_byte_rate",
        "controller_mutation_rate",
        "request_percentage",
        "producer_byte_rate",
    ];
    // Kafka's hash map is resized at the fourth key, which moves `producer_byte_rate` to the front.
    if values.len() == order.len() {
        order.rotate_right(1);
    }

    values.sort_by_key(|value| order.iter().position(|key| *key == value.key.as_str()));
    values
}

/// Filter for the name of each entity type.
type Filter<'a> = BTreeMap<&'a str, NameFilter>;

/// Filter for the name of an entity; `None` is the default entity of its type.
enum NameFilter {
    Exactly(Option<String>),
    Anything,
}

impl NameFilter {
    fn matches(&self, name: Option<&str>) -> bool {
        match self {
            Self::Exactly(expected) => expected.as_deref() == name,
            Self::Anything => true,
        }
    }
}

fn parse_filter(components: &[ComponentData]) -> Result<Filter<'_>, Problem> {
    let mut filter = BTreeMap::new();
    for component in components {
        let kind = &*component.entity_type;
        check_entity_type(kind, &filter)?;
        filter.insert(kind, parse_name_filter(component)?);
    }

    if filter.contains_key("ip") && filter.len() > 1 {
        let message = "Invalid entity filter component combination. IP filter component should \
                       not be used with user or clientId filter component.";
        return Err(invalid(message.to_owned()));
    }

    Ok(filter)
}

/// Checks that the entity type is supported and not yet part of the filter.
fn check_entity_type(kind: &str, filter: &Filter<'_>) -> Result<(), Problem> {
    if kind.is_empty() {
        return Err(invalid("Invalid empty entity type.".to_owned()));
    }
    if filter.contains_key(kind) {
        let message = format!("Entity type {kind} cannot appear more than once in the filter.");
        return Err(invalid(message));
    }
    if !ENTITY_TYPES.contains(&kind) {
        let message = format!("Unsupported entity type {kind}");
        return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
    }
    Ok(())
}

fn parse_name_filter(component: &ComponentData) -> Result<NameFilter, Problem> {
    match (component.match_type, &component._match) {
        (MATCH_EXACT, Some(name)) => Ok(NameFilter::Exactly(Some(name.to_string()))),
        (MATCH_DEFAULT, None) => Ok(NameFilter::Exactly(None)),
        (MATCH_ANY, None) => Ok(NameFilter::Anything),
        (MATCH_EXACT | MATCH_DEFAULT | MATCH_ANY, _) => {
            let kind = &*component.entity_type;
            let message = format!("The match of {kind} does not correspond to its match type.");
            Err(invalid(message))
        }
        (other, _) => Err(invalid(format!("Unknown match type {other}"))),
    }
}

fn invalid(message: String) -> Problem {
    Problem::new(ErrorCode::InvalidRequest, message)
}

fn entity_data(entity: &QuotaEntity) -> Vec<EntityData> {
    let part = |(kind, name): &(String, Option<String>)| {
        EntityData::default()
            .with_entity_type(text(kind.as_str()))
            .with_entity_name(name.as_deref().map(text))
    };
    entity.parts().iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{Delta, Image};

    use super::*;

    fn component(kind: &str, match_type: i8, name: Option<&str>) -> ComponentData {
        ComponentData::default()
            .with_entity_type(text(kind))
            .with_match_type(match_type)
            .with_match(name.map(text))
    }

    #[test]
    fn values_have_the_order_of_apache_kafka() {
        for expected in [
            "consumer_byte_rate request_percentage producer_byte_rate",
            "producer_byte_rate consumer_byte_rate controller_mutation_rate request_percentage",
        ] {
            let mut image = Image::empty();
            let entity = QuotaEntity::new(vec![("user".to_owned(), None)]);
            for (offset, key) in (0..).zip(expected.split(' ')) {
                let record = entity.to_record(key, Some(1.0)).into();
                image.apply(&record, offset, &mut Delta::default()).unwrap();
            }

            let entries = entries(&image.client_quotas, &Filter::new(), false);
            let keys: Vec<&str> = entries[0]
                .values
                .iter()
                .map(|value| value.key.as_str())
                .collect();
            assert_eq!(keys.join(" "), expected);
        }
    }

    #[test]
    fn filters_match_entities() {
        let mut image = Image::empty();
        let entities = [
            vec![("user", Some("alice"))],
            vec![("user", Some("alice")), ("client-id", Some("app"))],
            vec![("user", None)],
            vec![("ip", Some("10.0.0.1"))],
        ];
        for (offset, parts) in entities.into_iter().enumerate() {
            let parts = parts
                .into_iter()
                .map(|(kind, name)| (kind.to_owned(), name.map(str::to_owned)));
            let record = QuotaEntity::new(parts.collect())
                .to_record("producer_byte_rate", Some(offset as f64));
            image
                .apply(&record.into(), offset as i64, &mut Delta::default())
                .unwrap();
        }

        let found = |components: &[ComponentData], is_strict| {
            let entries = entries(
                &image.client_quotas,
                &parse_filter(components).unwrap(),
                is_strict,
            );
            let mut values: Vec<f64> = entries.iter().map(|entry| entry.values[0].value).collect();
            values.sort_by(f64::total_cmp);
            values
        };

        let alice = component("user", 0, Some("alice"));
        assert_eq!(found(&[], false), [0.0, 1.0, 2.0, 3.0]);
        assert_eq!(found(std::slice::from_ref(&alice), false), [0.0, 1.0]);
        assert_eq!(found(std::slice::from_ref(&alice), true), [0.0]);
        assert_eq!(found(&[component("user", 1, None)], false), [2.0]);
        assert_eq!(found(&[component("user", 2, None)], true), [0.0, 2.0]);
        assert_eq!(
            found(&[alice.clone(), component("client-id", 2, None)], true),
            [1.0]
        );

        for (components, code) in [
            (vec![component("", 0, Some("x"))], ErrorCode::InvalidRequest),
            (
                vec![alice.clone(), alice.clone()],
                ErrorCode::InvalidRequest,
            ),
            (
                vec![alice, component("ip", 2, None)],
                ErrorCode::InvalidRequest,
            ),
            (vec![component("user", 0, None)], ErrorCode::InvalidRequest),
            (vec![component("user", 3, None)], ErrorCode::InvalidRequest),
            (
                vec![component("group", 2, None)],
                ErrorCode::UnsupportedVersion,
            ),
        ] {
            assert_eq!(
                parse_filter(&components).err().map(|problem| problem.code),
                Some(code)
            );
        }
    }
}
