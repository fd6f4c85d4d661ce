//! `ssl.principal.mapping.rules`: maps the distinguished name of a client certificate to a user
//! name for ACLs.
//!
//! ```text
//! RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L, DEFAULT
//! ```
//!
//! The first rule whose pattern matches the complete name applies; `DEFAULT` is the unchanged name.

use ottla_config::java_trim;
use ottla_pattern::{JavaPattern, MatchError};

use crate::mapping_rules::{
    Case, MissingGroup, Replacement, RuleError, RuleProblem, compile_full_match,
};

/// The rules in order.
#[derive(Clone, Debug)]
pub struct Rules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Replace(Box<Mapping>),
}

/// A rule of the form `RULE:pattern/replacement/`, optionally followed by `L` or `U`.
#[derive(Clone, Debug)]
struct Mapping {
    /// Pattern that the complete name must match for the rule to apply.
    full_match: JavaPattern,
    /// Replacement for every match in the name. As in Java, `.*` also matches the empty string at
    /// the end of the name and is therefore replaced twice.
    replacement: Replacement,
    case: Option<Case>,
}

impl Rules {
    /// Parses a list of rules. Commas separate the rules, but may also occur inside of them.
    pub fn parse(text: &str) -> Result<Self, RuleError> {
        let mut rules = Vec::new();
        let mut rest = java_trim(text);

        while !rest.is_empty() {
            let (rule, after_rule) = Rule::parse(rest)?;
            rules.extend(rule);
            rest = skip_separator(after_rule)?;
        }

        Ok(Self(rules))
    }

    /// Returns the user name for a distinguished name, or `None` if no rule matches.
    ///
    /// Fails if the match of a pattern is aborted. Skipping that rule would be unsafe: a later rule
    /// could map the client to another user, with other permissions.
    pub fn name(&self, distinguished_name: &str) -> Result<Option<String>, MatchError> {
        for rule in &self.0 {
            match rule {
                Rule::Default => return Ok(Some(distinguished_name.to_owned())),
                Rule::Replace(rule) if rule.full_match.is_match(distinguished_name)? => {
                    let name = rule.replacement.replace(distinguished_name, usize::MAX)?;
                    return Ok(Some(Case::convert(rule.case, name)));
                }
                Rule::Replace(_) => {}
            }
        }

        Ok(None)
    }
}

impl Rule {
    /// Parses the first item of a list and returns the remaining text. An empty item is `None`.
    fn parse(text: &str) -> Result<(Option<Self>, &str), RuleError> {
        if let Some(body) = text.strip_prefix("RULE:") {
            let (mapping, rest) = Mapping::parse(body).map_err(|problem| problem.in_rule(text))?;
            return Ok((Some(Self::Replace(Box::new(mapping))), rest));
        }

        let item_end = text.find(',').unwrap_or(text.len());
        let (item, rest) = text.split_at(item_end);
        match java_trim(item) {
            "DEFAULT" => Ok((Some(Self::Default), rest)),
            "" => Ok((None, rest)),
            other => {
                let problem = RuleProblem::Syntax("DEFAULT or RULE:pattern/replacement/");
                Err(problem.in_rule(other))
            }
        }
    }
}

impl Mapping {
    /// Parses a rule after `RULE:` and returns the remaining text.
    fn parse(text: &str) -> Result<(Self, &str), RuleProblem> {
        const MISSING_SLASH: RuleProblem = RuleProblem::Syntax("RULE:pattern/replacement/");

        let (pattern, rest) = until_slash(text).ok_or(MISSING_SLASH)?;
        let (replacement, rest) = until_slash(rest).ok_or(MISSING_SLASH)?;
        let (case, rest) = Case::strip(rest);

        let rule = Self {
            replacement: Replacement::new(pattern, replacement, MissingGroup::Literal)?,
            full_match: compile_full_match(pattern)?,
            case,
        };
        Ok((rule, rest))
    }
}

/// Skips the comma after a rule, which only the last rule may lack.
fn skip_separator(text: &str) -> Result<&str, RuleError> {
    let text = java_trim(text);
    if text.is_empty() {
        return Ok(text);
    }

    match text.strip_prefix(',') {
        Some(rest) => Ok(rest.trim_ascii_start()),
        None => Err(RuleProblem::Syntax("a comma before this rule").in_rule(text)),
    }
}

/// Splits the text at the next unescaped slash.
fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        if c == '/' && !is_escaped {
            return Some((text.get(..index)?, text.get(index + 1..)?));
        }
        is_escaped = c == '\\' && !is_escaped;
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAME: &str = "CN=Kafka-User,OU=ServiceUsers,O=Acme,C=FR";

    fn name(rules: &str) -> Option<String> {
        match Rules::parse(rules) {
            Ok(rules) => rules.name(NAME).unwrap(),
            Err(why) => panic!("{rules}: {why}"),
        }
    }

    proptest! {
        #[test]
        fn any_rules_are_applied_or_refused(rule in "[A-Z=,.*?()$0-9/\\\\^|+\\[\\]-]{0,30}") {
            for rules in [rule.clone(), format!("RULE:{rule}"), format!("RULE:(.*)/{rule}/L")] {
                let _ = Rules::parse(&rules).map(|rules| rules.name(NAME));
            }
        }
    }

    #[test]
    fn the_first_matching_rule_applies() {
        for (rules, expected) in [
            ("DEFAULT", NAME),
            ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/", "Kafka-User"),
            ("RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L", "kafka-user"),
            (
                "RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/U",
                "KAFKA-USER@SERVICEUSERS",
            ),
            (
                " RULE:^OU=.*$/x/ ,\n RULE:^CN=(\\w*).*$/$1/L , DEFAULT",
                "kafka",
            ),
            (
                "RULE:CN=(.*?),.*/a\\/$1$2$0x/",
                "a/Kafka-User$2CN=Kafka-User,OU=ServiceUsers,O=Acme,C=FRx",
            ),
            ("RULE:CN=(.*?),.*/$12/", "Kafka-User2"),
            // As in Java, `.*` also matches the empty string at the end, so the replacement appears
            // twice.
            ("RULE:.*/any/", "anyany"),
            (", ,DEFAULT,", NAME),
        ] {
            assert_eq!(name(rules).as_deref(), Some(expected), "{rules}");
        }

        assert_eq!(
            name("RULE:^CN=(.*?)/$1/"),
            Some("Kafka-User,OU=ServiceUsers,O=Acme,C=FR".to_owned())
        );
        assert_eq!(name("RULE:^OU=.*$/x/"), None);
        assert_eq!(name(""), None);
    }

    #[test]
    fn patterns_have_the_semantics_of_java() {
        for (rule, subject, expected) in [
            (r"^.*CN=([\w-.]+).*$/$1/", "O=x,CN=a-b.c", Some("a-b.c")),
            (r"^CN=(\p{Alnum}+).*$/$1/", "CN=user1,O=x", Some("user1")),
            (r"^CN=(\p{Alnum}+)$/$1/", "CN=usér", None),
            ("^CN=(?!admin)([^,]+).*$/$1/", "CN=alice,O=x", Some("alice")),
            ("^CN=(?!admin)([^,]+).*$/$1/", "CN=admin,O=x", None),
            (
                "^CN=(?<user>[^,]+),O=(.*)$/${user}@$2/",
                "CN=a,O=b",
                Some("a@b"),
            ),
            // The Kelvin sign is a K only in Unicode's case folding.
            ("(?i)^CN=kafka$/admin/", "CN=KAFKA", Some("admin")),
            ("(?i)^CN=kafka$/admin/", "CN=\u{212a}afka", None),
            ("^CN=admin.*$/admin/", "CN=admin\rx", None),
        ] {
            let rules = Rules::parse(&format!("RULE:{rule}")).unwrap();
            assert_eq!(
                rules.name(subject).unwrap().as_deref(),
                expected,
                "{rule} {subject}"
            );
        }
    }

    #[test]
    fn no_later_rule_applies_if_matching_is_aborted() {
        let rules =
            Rules::parse("RULE:^CN=(?:a(?=a)|a)*b?(?<!a)$/guest/, RULE:^.*$/admin/").unwrap();
        assert_eq!(rules.name("CN=a"), Ok(Some("admin".to_owned())));
        assert_eq!(
            rules.name(&format!("CN={}", "a".repeat(60))),
            Err(MatchError)
        );
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rules in [
            "DEFAULTS",
            "default",
            "DEFAULT\u{a0}",
            "RULE:^CN=(.*)$",
            "RULE:^CN=(.*)$/$1",
            "RULE:^CN=(.*)$/$1/X",
            "RULE:^CN=(.*)$/$1/LDEFAULT",
            "RULE:^CN=(.*$/$1/",
            "RULE:^CN=.*$/$1/",
            "RULE:^CN=(.*)$/$x/",
            "RULE:^CN=(?<a>.*)$/${b}/",
            "RULE:^CN=(?<a>.*)$/${a/",
        ] {
            assert!(Rules::parse(rules).is_err(), "{rules}");
        }
    }
}
