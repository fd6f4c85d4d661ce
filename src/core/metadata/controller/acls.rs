//! Creates and deletes ACLs. Each ACL has an id that is used only in metadata records.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::address::AddressRange;

use super::{Controller, Outcome, Problem};
use crate::features::MetadataVersion;
use crate::image::{Acl, AclFilter, Acls, Image};
use crate::records::{Record, RemoveAccessControlEntryRecord};

/// Maximum number of records per request, as in Kafka.
const RECORDS_MAX: usize = 10_000;
/// Maximum number of ACLs in a DeleteAcls response, which lists an ACL for each filter that matches
/// it.
const MATCHES_MAX: usize = 100_000;
/// An ACL with long names counts as one more match for each multiple of this size, so that
/// `MATCHES_MAX` also limits the bytes of the response.
const MATCH_BYTES: usize = 512;
/// Maximum number of comparisons between filters and ACLs per request. They take about 250 ms of
/// the controller thread.
const COMPARISONS_MAX: usize = 20_000_000;

/// Kafka's code of the resource type CLUSTER.
const CLUSTER_TYPE: i8 = 4;
const CLUSTER_NAME: &str = "kafka-cluster";

// Kafka's codes that an ACL can have. The lower ones are UNKNOWN, and those that only filters use.
const RESOURCE_TYPES: RangeInclusive<i8> = 2..=7;
const PATTERN_TYPES: RangeInclusive<i8> = 3..=4;
const OPERATIONS: RangeInclusive<i8> = 2..=15;
const PERMISSION_TYPES: RangeInclusive<i8> = 2..=3;

/// The ACLs that a filter has deleted.
type FilterResult = Result<Vec<Arc<Acl>>, Problem>;

impl Controller {
    /// Creating an ACL that already exists succeeds without a new record.
    pub fn create_acls(
        &mut self,
        image: &Image,
        acls: &[Acl],
    ) -> Outcome<Vec<Result<(), Problem>>> {
        let version = image.features.metadata_version();
        let response: Vec<_> = acls.iter().map(|acl| check_acl(acl, version)).collect();

        let mut missing: HashSet<&Acl> = acls
            .iter()
            .zip(&response)
            .filter(|(_, result)| result.is_ok())
            .map(|(acl, _)| acl)
            .collect();
        for existing in image.acls.values() {
            missing.remove(existing.as_ref());
        }
        if missing.len() > RECORDS_MAX {
            let message = format!("One request can make at most {RECORDS_MAX} ACLs.");
            let refused = Err(Problem::new(ErrorCode::PolicyViolation, message));
            return Outcome::nothing(vec![refused; acls.len()]);
        }

        // Keep the request order, so that the same request always produces the same records.
        let mut records = Vec::new();
        for acl in acls {
            if missing.remove(acl) {
                let id = self.random.uuid();
                records.push(acl.to_record(id).into());
            }
        }
        Outcome { records, response }
    }

    /// Deletes the ACLs that match any of the filters. The response lists the matches of each
    /// filter.
    pub fn delete_acls(&self, image: &Image, filters: &[AclFilter]) -> Outcome<Vec<FilterResult>> {
        delete_matching(&image.acls, filters).unwrap_or_else(|message| {
            let refused = Err(Problem::new(ErrorCode::PolicyViolation, message));
            Outcome::nothing(vec![refused; filters.len()])
        })
    }
}

/// Deletes the ACLs that match any valid filter. The error names the exceeded limit.
fn delete_matching(
    acls: &Acls,
    filters: &[AclFilter],
) -> Result<Outcome<Vec<FilterResult>>, String> {
    let mut response: Vec<FilterResult> = filters
        .iter()
        .map(|filter| check_filter(filter).map(|()| Vec::new()))
        .collect();
    let mut matcher = Matcher::new(filters, &mut response);

    let mut records = Vec::new();
    for (&id, acl) in acls {
        // One record deletes the ACL, however many filters match it.
        let matching_filters = matcher.record_matches(acl);
        if matching_filters > 0 {
            records.push(Record::from(RemoveAccessControlEntryRecord { id }));
        }

        if matcher.comparisons > COMPARISONS_MAX {
            return Err(format!(
                "{} filters are too many for {} ACLs.",
                filters.len(),
                acls.len()
            ));
        }
        if records.len() > RECORDS_MAX {
            return Err(format!(
                "One request can delete at most {RECORDS_MAX} ACLs."
            ));
        }
        if matcher.weighted_matches > MATCHES_MAX {
            return Err(format!(
                "The filters have more than {MATCHES_MAX} matches in total."
            ));
        }
    }

    Ok(Outcome { records, response })
}

/// The resource name and the principal that a filter requires. `None` stands for any.
type FilterKey<'a> = (Option<&'a str>, Option<&'a str>);

/// A valid filter, and the list of its matches in the response.
struct IndexedFilter<'a> {
    filter: &'a AclFilter,
    matches: &'a mut Vec<Arc<Acl>>,
}

/// Index of the filters of a DeleteAcls request, with which each ACL is read only once. The ACLs
/// are scattered in memory, so a pass for each filter would miss the cache in each comparison.
struct Matcher<'a> {
    filters: HashMap<FilterKey<'a>, Vec<IndexedFilter<'a>>>,
    comparisons: usize,
    /// Sum of [`match_weight`] over all matches.
    weighted_matches: usize,
}

impl<'a> Matcher<'a> {
    /// Indexes the filters that have no error in `response`.
    fn new(filters: &'a [AclFilter], response: &'a mut [FilterResult]) -> Self {
        let mut by_key: HashMap<_, Vec<_>> = HashMap::new();
        for (filter, result) in filters.iter().zip(response) {
            if let Ok(matches) = result {
                let key = (filter.exact_name(), filter.principal.as_deref());
                by_key
                    .entry(key)
                    .or_default()
                    .push(IndexedFilter { filter, matches });
            }
        }

        Self {
            filters: by_key,
            comparisons: 0,
            weighted_matches: 0,
        }
    }

    /// Adds the ACL to the list of each filter that matches it. Returns the number of these
    /// filters.
    fn record_matches(&mut self, acl: &'a Arc<Acl>) -> usize {
        // A filter that can match this ACL has one of four keys, because it may leave the name, the
        // principal or both open.
        let name = Some(acl.resource_name.as_str());
        let principal = Some(acl.principal.as_str());
        let keys = [
            (name, principal),
            (name, None),
            (None, principal),
            (None, None),
        ];

        let mut matching_filters = 0;
        for key in keys {
            for candidate in self.filters.get_mut(&key).into_iter().flatten() {
                self.comparisons += 1;
                if candidate.filter.matches(acl) {
                    candidate.matches.push(Arc::clone(acl));
                    self.weighted_matches += match_weight(acl);
                    matching_filters += 1;
                }
            }
        }
        matching_filters
    }
}

/// Returns how much one match of this ACL counts towards [`MATCHES_MAX`].
fn match_weight(acl: &Acl) -> usize {
    let text_bytes = acl.resource_name.len() + acl.principal.len() + acl.host.len();
    1 + text_bytes / MATCH_BYTES
}

fn check_acl(acl: &Acl, version: MetadataVersion) -> Result<(), Problem> {
    if acl.resource_type == CLUSTER_TYPE && acl.resource_name != CLUSTER_NAME {
        return Err(invalid(format!(
            "The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
        )));
    }

    for (what, code, codes) in [
        ("resource type", acl.resource_type, RESOURCE_TYPES),
        ("pattern type", acl.pattern_type, PATTERN_TYPES),
        ("operation", acl.operation, OPERATIONS),
        ("permission type", acl.permission_type, PERMISSION_TYPES),
    ] {
        if !codes.contains(&code) {
            return Err(invalid(format!("Invalid {what} {code} for an ACL.")));
        }
    }

    if acl.resource_name.is_empty() {
        return Err(invalid("Invalid empty resource name".to_owned()));
    }
    if !acl.principal.contains(':') {
        let principal = &acl.principal;
        return Err(invalid(format!(
            "Invalid principal {principal}: expected type:name, as in User:admin."
        )));
    }
    check_host(&acl.host, version)
}

/// A host with a slash is an address range (KIP-1276). Any other text is accepted, even if it is
/// not an address.
fn check_host(host: &str, version: MetadataVersion) -> Result<(), Problem> {
    if host.is_empty() {
        return Err(invalid("Host pattern cannot be null or empty".to_owned()));
    }
    if !host.contains('/') {
        return Ok(());
    }

    if !version.has_acl_address_ranges() {
        let message = "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.";
        return Err(Problem::new(ErrorCode::UnsupportedVersion, message));
    }
    match host.parse::<AddressRange>() {
        Ok(_) => Ok(()),
        Err(error) => Err(invalid(format!("Invalid CIDR notation '{host}': {error}"))),
    }
}

fn check_filter(filter: &AclFilter) -> Result<(), Problem> {
    // A filter can also use the codes between UNKNOWN (0) and those of an ACL: ANY (1), and the
    // pattern type MATCH (2).
    let is_known = |code: i8, codes: RangeInclusive<i8>| (1..=*codes.end()).contains(&code);

    if !is_known(filter.resource_type, RESOURCE_TYPES)
        || !is_known(filter.pattern_type, PATTERN_TYPES)
    {
        return Err(invalid(
            "Unknown resource type or pattern type in the filter.".to_owned(),
        ));
    }

    if !is_known(filter.operation, OPERATIONS)
        || !is_known(filter.permission_type, PERMISSION_TYPES)
    {
        return Err(invalid(
            "Unknown operation or permission type in the filter.".to_owned(),
        ));
    }
    Ok(())
}

fn invalid(message: String) -> Problem {
    Problem::new(ErrorCode::InvalidRequest, message)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::tests::{TestController, image_of};
    use super::*;

    fn acl(name: &str, operation: i8) -> Acl {
        Acl {
            resource_type: 2,
            resource_name: name.to_owned(),
            pattern_type: 3,
            principal: "User:a".to_owned(),
            host: "*".to_owned(),
            operation,
            permission_type: 3,
        }
    }

    fn filter(name: Option<&str>, operation: i8) -> AclFilter {
        AclFilter {
            resource_type: 2,
            resource_name: name.map(str::to_owned),
            pattern_type: 1,
            principal: None,
            host: None,
            operation,
            permission_type: 1,
        }
    }

    #[test]
    fn acls_are_created_once_and_deleted_by_filters() {
        let mut harness = TestController::started();
        let requested = [
            acl("t", 3),
            acl("t", 4),
            acl("t", 3),
            acl("", 3),
            acl("u", 3),
        ];

        let created = harness.controller.create_acls(&harness.image(), &requested);
        assert_eq!(created.records.len(), 3);
        let codes = created
            .response
            .iter()
            .map(|result| result.as_ref().err().map(|problem| problem.code));
        let refused = Some(ErrorCode::InvalidRequest);
        assert!(codes.eq([None, None, None, refused, None]));
        harness.done(created);

        let again = harness.controller.create_acls(&harness.image(), &requested);
        assert_eq!((again.records.len(), again.response.len()), (0, 5));

        let filters = [
            filter(Some("t"), 1),
            filter(None, 3),
            filter(Some("none"), 1),
            filter(None, 99),
        ];
        let deleted = harness.controller.delete_acls(&harness.image(), &filters);
        let counts = deleted
            .response
            .iter()
            .map(|result| result.as_ref().map(Vec::len).ok());
        assert!(counts.eq([Some(2), Some(2), Some(0), None]));
        assert_eq!(deleted.records.len(), 3);
        harness.done(deleted);
        assert!(harness.image().acls.is_empty());
    }

    #[test]
    fn many_filters_cost_no_more_than_the_acls_that_they_name() {
        let mut harness = TestController::started();
        let requested: Vec<Acl> = (0..5000)
            .map(|number| acl(&format!("t{number}"), 3))
            .collect();
        let created = harness.controller.create_acls(&harness.image(), &requested);
        harness.done(created);

        let image = harness.image();
        let delete = |filters: Vec<AclFilter>| {
            let deleted = harness.controller.delete_acls(&image, &filters);
            let refused = deleted
                .response
                .iter()
                .filter_map(|result| result.as_ref().err());
            let codes: BTreeSet<_> = refused.map(|problem| problem.code.name()).collect();
            (deleted.records.len(), codes.into_iter().collect::<Vec<_>>())
        };

        let named = (0..20_000).map(|number| filter(Some(&format!("t{number}")), 1));
        assert_eq!(delete(named.collect()), (5000, vec![]));
        let of_principal = AclFilter {
            principal: Some("User:other".to_owned()),
            ..filter(None, 1)
        };
        assert_eq!(delete(vec![of_principal; 20_000]), (0, vec![]));

        let refused = vec!["POLICY_VIOLATION"];
        assert_eq!(
            delete(vec![filter(None, 9); 4001]),
            (0, refused.clone()),
            "comparisons"
        );
        assert_eq!(delete(vec![filter(None, 3); 20]), (5000, vec![]));
        assert_eq!(delete(vec![filter(None, 3); 21]), (0, refused), "matches");
    }

    #[test]
    fn invalid_acls_are_rejected() {
        for broken in [
            Acl {
                resource_type: 4,
                ..acl("cluster", 3)
            },
            Acl {
                resource_type: 8,
                ..acl("t", 3)
            },
            Acl {
                pattern_type: 2,
                ..acl("t", 3)
            },
            Acl {
                operation: 1,
                ..acl("t", 3)
            },
            Acl {
                operation: 16,
                ..acl("t", 3)
            },
            Acl {
                permission_type: 4,
                ..acl("t", 3)
            },
            Acl {
                principal: "a".to_owned(),
                ..acl("t", 3)
            },
        ] {
            let problem = check_acl(&broken, MetadataVersion::LATEST).expect_err("a refusal");
            assert_eq!(problem.code, ErrorCode::InvalidRequest, "{broken:?}");
        }
    }

    #[test]
    fn address_ranges_must_be_valid_and_need_metadata_version_32() {
        let acls = ["any text", "10.1.2.3/16", "10.1/16", ""].map(|host| Acl {
            host: host.to_owned(),
            ..acl("t", 3)
        });
        let create = |level| {
            let image = image_of(&[], &[("metadata.version", level)]);
            let outcome = TestController::started()
                .controller
                .create_acls(&image, &acls);
            let codes: Vec<_> = outcome
                .response
                .into_iter()
                .map(|result| result.err().map(|problem| problem.code))
                .collect();
            (outcome.records.len(), codes)
        };

        let invalid = Some(ErrorCode::InvalidRequest);
        let too_new = Some(ErrorCode::UnsupportedVersion);
        assert_eq!(create(31), (1, vec![None, too_new, too_new, invalid]));
        assert_eq!(create(32), (2, vec![None, None, invalid, invalid]));
    }
}
