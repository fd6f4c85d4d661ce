//! Tests of single decisions, and random ACLs compared with a simple implementation.

use std::collections::BTreeSet;

use campaign_size::campaign_size;

use super::*;

/// An [`Acl`] that owns its strings.
#[derive(Clone, Debug, PartialEq)]
struct Owned {
    resource_type: i8,
    name: String,
    pattern_type: i8,
    principal: String,
    host: String,
    operation: i8,
    permission_type: i8,
}

impl Owned {
    fn borrowed(&self) -> Acl<'_> {
        Acl {
            resource_type: self.resource_type,
            resource_name: &self.name,
            pattern_type: self.pattern_type,
            principal: &self.principal,
            host: &self.host,
            operation: self.operation,
            permission_type: self.permission_type,
        }
    }
}

fn acls(settings: &AuthorizerSettings, acls: &[Owned]) -> Acls {
    let acls: Vec<Acl<'_>> = acls.iter().map(Owned::borrowed).collect();
    Acls::new(Arc::new(settings.clone()), &acls)
}

// Kafka's codes in the fields of an ACL.
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

const REQUESTED: &[Operation] = &[
    Operation::Read,
    Operation::Write,
    Operation::Delete,
    Operation::Alter,
    Operation::Describe,
    Operation::DescribeConfigs,
    Operation::AlterConfigs,
];

const OPERATIONS: &[&str] = &[
    "ALL",
    "READ",
    "WRITE",
    "CREATE",
    "DELETE",
    "ALTER",
    "DESCRIBE",
    "CLUSTER_ACTION",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
];

/// Returns Kafka's code for `name`. The codes of `names` are consecutive, starting at `first`.
fn code(names: &[&str], name: &str, first: i8) -> i8 {
    let at = names.iter().position(|known| *known == name);
    first + i8::try_from(at.expect("a known word")).expect("few words")
}

/// Parses an ACL such as `ALLOW User:a * READ TOPIC LITERAL name`.
fn acl(text: &str) -> Owned {
    let words: Vec<&str> = text.split(' ').collect();
    let [
        permission,
        principal,
        host,
        operation,
        resource,
        pattern,
        name,
    ] = words[..]
    else {
        panic!("not seven words: {text}");
    };

    Owned {
        resource_type: code(&["TOPIC", "GROUP", "CLUSTER"], resource, TOPIC),
        name: name.to_owned(),
        pattern_type: code(&["LITERAL", "PREFIXED"], pattern, LITERAL),
        principal: principal.to_owned(),
        host: host.to_owned(),
        operation: code(OPERATIONS, operation, ALL),
        permission_type: code(&["DENY", "ALLOW"], permission, DENY),
    }
}

fn client<'a>(principal: &'a str, host: &str) -> Client<'a> {
    Client {
        principal,
        host: host.parse().expect("an address"),
    }
}

/// One test case per line: the operation of User:a from 10.0.0.1 and the topic name, the expected
/// decision, and the ACLs.
const CASES: &str = "\
READ orders: NotAllowed
READ orders: AllowedByAcl: ALLOW User:a * READ TOPIC LITERAL orders
READ orders: NotAllowed: ALLOW User:a * READ TOPIC LITERAL orders2
READ orders: NotAllowed: ALLOW User:a * READ TOPIC LITERAL order
READ orders: AllowedByAcl: ALLOW User:a * READ TOPIC PREFIXED order
READ orders: AllowedByAcl: ALLOW User:a * READ TOPIC PREFIXED orders
READ orders: AllowedByAcl: ALLOW User:a * READ TOPIC LITERAL *
READ orders: NotAllowed: ALLOW User:a * READ TOPIC PREFIXED *
READ orders: NotAllowed: ALLOW User:a * READ GROUP LITERAL orders
READ orders: NotAllowed: ALLOW User:b * READ TOPIC LITERAL orders
READ orders: AllowedByAcl: ALLOW User:* * READ TOPIC LITERAL orders
READ orders: AllowedByAcl: ALLOW User:a 10.0.0.1 READ TOPIC LITERAL orders
READ orders: NotAllowed: ALLOW User:a 10.0.0.2 READ TOPIC LITERAL orders
READ orders: AllowedByAcl: ALLOW User:a 10.0.0.0/31 READ TOPIC LITERAL orders
READ orders: NotAllowed: ALLOW User:a 10.0.0.2/31 READ TOPIC LITERAL orders
READ orders: NotAllowed: ALLOW User:a ::/0 READ TOPIC LITERAL orders
READ orders: NotAllowed: ALLOW User:a 10.0.0.1/33 READ TOPIC LITERAL orders
READ orders: DeniedByAcl: ALLOW User:a 10.0.0.1 READ TOPIC LITERAL orders; \
    DENY User:a 10.9.9.9/8 READ TOPIC LITERAL orders
READ orders: AllowedByAcl: ALLOW User:a 10.0.0.0/8 READ TOPIC LITERAL orders; \
    DENY User:a 10.0.0.0/32 READ TOPIC LITERAL orders
READ orders: AllowedByAcl: ALLOW User:a * ALL TOPIC LITERAL orders
READ orders: DeniedByAcl: ALLOW User:a * ALL TOPIC LITERAL orders; \
    DENY User:* * READ TOPIC PREFIXED o
DESCRIBE orders: AllowedByAcl: ALLOW User:a * ALL TOPIC LITERAL orders; \
    DENY User:* * READ TOPIC PREFIXED o
DELETE orders: DeniedByAcl: DENY User:a * ALL TOPIC LITERAL orders; \
    ALLOW User:a * ALL TOPIC LITERAL *
DESCRIBE orders: AllowedByAcl: ALLOW User:a * WRITE TOPIC LITERAL orders
DESCRIBE orders: AllowedByAcl: ALLOW User:a * DELETE TOPIC LITERAL orders
DESCRIBE orders: NotAllowed: ALLOW User:a * CREATE TOPIC LITERAL orders
DESCRIBE orders: NotAllowed: ALLOW User:a * ALTER_CONFIGS TOPIC LITERAL orders
DESCRIBE_CONFIGS orders: AllowedByAcl: ALLOW User:a * ALTER_CONFIGS TOPIC LITERAL orders
ALTER_CONFIGS orders: NotAllowed: ALLOW User:a * DESCRIBE_CONFIGS TOPIC LITERAL orders
WRITE orders: NotAllowed: ALLOW User:a * DESCRIBE TOPIC LITERAL orders
";

#[test]
fn the_rules_one_by_one() {
    for case in CASES.lines() {
        let mut parts = case.splitn(3, ": ");
        let (operation, name) = parts
            .next()
            .and_then(|text| text.split_once(' '))
            .expect("an operation");
        let expected = parts.next();
        let bindings: Vec<Owned> = parts
            .next()
            .into_iter()
            .flat_map(|acls| acls.split("; "))
            .map(acl)
            .collect();

        let acls = acls(&AuthorizerSettings::default(), &bindings);
        let operation = *REQUESTED
            .iter()
            .find(|candidate| **candidate as i8 == code(OPERATIONS, operation, ALL))
            .expect("a known operation");

        let decision = acls.decide(
            client("User:a", "10.0.0.1"),
            operation,
            Resource::Topic,
            name,
        );
        assert_eq!(Some(&*format!("{decision:?}")), expected, "{case}");
    }
}

#[test]
fn super_users_and_resources_without_acls() {
    let bindings = [
        acl("DENY User:* * ALL TOPIC LITERAL *"),
        acl("ALLOW User:b * READ GROUP LITERAL g"),
    ];
    let settings = AuthorizerSettings {
        super_users: ["User:root".to_owned()].into(),
        allows_without_acls: true,
    };
    let acls = acls(&settings, &bindings);
    let decide =
        |who, resource, name| acls.decide(client(who, "::1"), Operation::Read, resource, name);

    assert_eq!(
        decide("User:root", Resource::Topic, "t"),
        Decision::SuperUser
    );
    assert_eq!(
        decide("User:a", Resource::Topic, "t"),
        Decision::DeniedByAcl
    );
    assert_eq!(
        decide("User:a", Resource::Group, "other"),
        Decision::AllowedWithoutAcl
    );
    // Another principal has an ACL for the resource, so `allow.everyone.if.no.acl.found` does not
    // apply.
    assert_eq!(decide("User:a", Resource::Group, "g"), Decision::NotAllowed);
}

#[test]
fn incremental_updates_equal_a_full_load() {
    let settings = AuthorizerSettings {
        allows_without_acls: true,
        ..AuthorizerSettings::default()
    };
    let of_others = "ALLOW User:b * READ TOPIC LITERAL b";
    let stages = [
        vec![of_others],
        vec![of_others, "ALLOW User:a * READ TOPIC PREFIXED t"],
        vec![
            of_others,
            "ALLOW User:a * WRITE TOPIC LITERAL t",
            "DENY User:* * READ TOPIC LITERAL b",
        ],
        vec![of_others],
        vec![],
    ];

    let mut before = Vec::new();
    let mut changed = acls(&settings, &[]);
    for stage in stages {
        let bindings: Vec<Owned> = stage.iter().map(|text| acl(text)).collect();
        let gone = before.iter().filter(|acl| !bindings.contains(acl));
        let new = bindings.iter().filter(|acl| !before.contains(acl));
        let principals = gone.chain(new).map(|acl| &*acl.principal).collect();
        let borrowed: Vec<Acl<'_>> = bindings.iter().map(Owned::borrowed).collect();
        changed = changed.with_changed(&borrowed, &principals);

        let anew = acls(&settings, &bindings);
        for who in ["User:a", "User:b", "User:c"] {
            for name in ["t", "tt", "b", "c"] {
                for operation in [Operation::Read, Operation::Write] {
                    let decide = |acls: &Acls| {
                        acls.decide(client(who, "::1"), operation, Resource::Topic, name)
                    };
                    assert_eq!(
                        decide(&changed),
                        decide(&anew),
                        "{stage:?}: {who} {operation:?} {name}"
                    );
                }
            }
        }

        before = bindings;
    }
}

#[test]
fn hosts_are_compared_as_java_writes_them() {
    for (host, expected) in [
        ("0:0:0:0:0:0:0:1", Decision::AllowedByAcl),
        ("::1", Decision::NotAllowed),
        ("localhost", Decision::NotAllowed),
    ] {
        let bindings = [acl(&format!("ALLOW User:a {host} READ TOPIC LITERAL t"))];
        let acls = acls(&AuthorizerSettings::default(), &bindings);
        let client = client("User:a", "::1");
        assert_eq!(
            acls.decide(client, Operation::Read, Resource::Topic, "t"),
            expected,
            "{host}"
        );
    }
}

/// Deterministic random numbers.
struct DeterministicRandom(u64);

impl DeterministicRandom {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) as usize % end
    }

    fn one<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len())]
    }
}

const NAMES: &[&str] = &[
    "*", "a", "ab", "abc", "abd", "b", "ba", "hard", "hardcode", "é",
];
const PRINCIPALS: &[&str] = &["User:a", "User:b", "User:*"];
const HOSTS: &[&str] = &["*", "10.0.0.1", "10.0.0.2"];

fn random_acl(dice: &mut DeterministicRandom) -> Owned {
    let operations = [
        ALL,
        READ,
        WRITE,
        ALTER,
        DESCRIBE,
        DESCRIBE_CONFIGS,
        ALTER_CONFIGS,
    ];
    Owned {
        resource_type: TOPIC + dice.below(2) as i8,
        name: dice.one(NAMES).to_owned(),
        pattern_type: [LITERAL, PREFIXED][dice.below(2)],
        principal: dice.one(PRINCIPALS).to_owned(),
        host: dice.one(HOSTS).to_owned(),
        operation: operations[dice.below(operations.len())],
        permission_type: if dice.below(4) > 0 { ALLOW } else { DENY },
    }
}

/// A direct implementation of the rules without an index.
struct Naive<'a> {
    settings: &'a AuthorizerSettings,
    acls: &'a [Owned],
}

impl Naive<'_> {
    fn fits(acl: &Owned, resource: Resource, name: &str) -> bool {
        acl.resource_type == resource as i8
            && match acl.pattern_type {
                PREFIXED => name.starts_with(&acl.name),
                _ => acl.name == name || acl.name == "*",
            }
    }

    fn is_for(acl: &Owned, client: Client<'_>) -> bool {
        (acl.principal == client.principal || acl.principal == "User:*")
            && (acl.host == "*" || acl.host == client.host.to_string())
    }

    fn allows(&self, client: Client<'_>, operation: i8, resource: Resource, name: &str) -> bool {
        let fitting: Vec<&Owned> = self
            .acls
            .iter()
            .filter(|acl| Self::fits(acl, resource, name))
            .collect();
        let of_client = || fitting.iter().filter(|acl| Self::is_for(acl, client));
        let names_operation = |acl: &Owned| acl.operation == ALL || acl.operation == operation;

        if of_client().any(|acl| acl.permission_type == DENY && names_operation(acl)) {
            return false;
        }

        let implies_operation = |acl: &Owned| match operation {
            DESCRIBE => [READ, WRITE, DELETE, ALTER].contains(&acl.operation),
            DESCRIBE_CONFIGS => acl.operation == ALTER_CONFIGS,
            _ => false,
        };
        let is_allowed = of_client().any(|acl| {
            acl.permission_type == ALLOW && (names_operation(acl) || implies_operation(acl))
        });
        is_allowed || (self.settings.allows_without_acls && fitting.is_empty())
    }

    /// Tries every resource name for which the ACLs could give a different result.
    fn allows_writing_somewhere(&self, client: Client<'_>) -> bool {
        let write_acls: Vec<&Owned> = self
            .acls
            .iter()
            .filter(|acl| acl.resource_type == TOPIC && Self::is_for(acl, client))
            .filter(|acl| acl.operation == ALL || acl.operation == WRITE)
            .collect();
        let names = |permission, pattern| {
            write_acls
                .iter()
                .filter(|acl| acl.permission_type == permission && acl.pattern_type == pattern)
                .map(|acl| acl.name.as_str())
                .collect::<BTreeSet<&str>>()
        };
        let allowed_literals = names(ALLOW, LITERAL);
        let denied_literals = names(DENY, LITERAL);
        let allowed_prefixes = names(ALLOW, PREFIXED);
        let denied_prefixes = names(DENY, PREFIXED);

        if self.allows(client, WRITE, Resource::Topic, "hardcode") {
            return true;
        }
        if denied_literals.contains("*") {
            return false;
        }

        let is_open = |name: &&str| {
            !denied_prefixes
                .iter()
                .any(|denied| name.starts_with(denied))
        };
        allowed_literals.contains("*")
            || allowed_literals.difference(&denied_literals).any(is_open)
            || allowed_prefixes.iter().any(is_open)
    }
}

#[test]
fn random_acls_against_a_naive_authorizer() {
    let mut dice = DeterministicRandom(7);
    let mut bindings: Vec<Owned> = Vec::new();
    for round in 0..campaign_size(500, 3_000) {
        // Randomly add or remove an ACL, so that sets of different sizes are tested.
        match dice.below(2) {
            0 if !bindings.is_empty() => drop(bindings.swap_remove(dice.below(bindings.len()))),
            _ => bindings.push(random_acl(&mut dice)),
        }

        let settings = AuthorizerSettings {
            super_users: BTreeSet::new(),
            allows_without_acls: round % 3 == 0,
        };
        let acls = acls(&settings, &bindings);
        let naive = Naive {
            settings: &settings,
            acls: &bindings,
        };

        for _ in 0..20 {
            let who = client(
                ["User:a", "User:b", "User:c"][dice.below(3)],
                ["10.0.0.1", "10.0.0.2", "10.0.0.3"][dice.below(3)],
            );
            let resource = [Resource::Topic, Resource::Group][dice.below(2)];
            let operation = REQUESTED[dice.below(REQUESTED.len())];
            let name = dice.one(NAMES);

            let found = acls.decide(who, operation, resource, name).is_allowed();
            let expected = naive.allows(who, operation as i8, resource, name);
            assert_eq!(
                found, expected,
                "{who:?} {operation:?} {resource:?} {name} {bindings:?}"
            );

            let found = acls.allows_for_some_name(who, Operation::Write, Resource::Topic);
            assert_eq!(
                found,
                naive.allows_writing_somewhere(who),
                "{who:?} {bindings:?}"
            );
        }
    }
}
