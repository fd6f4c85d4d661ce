//! `sasl.kerberos.principal.to.local.rules`: maps Kerberos principals to user names for ACLs.
//!
//! ```text
//! RULE:[2:$1@$0](kafka-.*@PROD)s/@.*//L
//! DEFAULT
//! ```
//!
//! The principal `kafka-a/host@PROD` has the *components* `kafka-a` and `host`, and the *realm*
//! `PROD`. The first rule above formats it as `kafka-a@PROD`, and returns `kafka-a`.
//!
//! A `RULE` has the number of components to which it applies, a format (`$0` is the realm), a
//! pattern that the formatted name must match, and a substitution. `DEFAULT` returns the first
//! component of principals in the default realm of `krb5.conf`.
//!
//! After the substitution, `g` replaces all occurrences, and `/L` and `/U` change the case. The
//! first matching rule applies. A result with `/` or `@` is rejected.

use ottla_pattern::{JavaPattern, MatchError};

use super::{AcceptError, Principal};
use crate::mapping_rules::{
    Case, MissingGroup, Replacement, RuleError, RuleProblem, compile_full_match,
};

/// The error for a rule that lacks one of its delimiters.
const INVALID_SYNTAX: RuleProblem =
    RuleProblem::Syntax("DEFAULT or RULE:[n:format](filter)s/pattern/replacement/");

/// The rules in order.
pub struct Rules {
    rules: Vec<Rule>,
    default_realm: String,
}

enum Rule {
    Default,
    Mapping(Box<Mapping>),
}

/// A rule that starts with `RULE:`. Its steps apply in the order of the fields.
struct Mapping {
    /// Number of name components that a principal must have for the rule to apply.
    part_count: usize,
    format: Vec<Piece>,
    /// Pattern that the formatted name must match for the rule to apply.
    filter: Option<JavaPattern>,
    substitution: Option<Substitution>,
    case: Option<Case>,
}

/// A piece of the format of a rule.
enum Piece {
    Text(String),
    /// Component number; 0 is the realm.
    Part(usize),
}

/// `s/pattern/replacement/`, optionally followed by `g`.
struct Substitution {
    replacement: Replacement,
    replacements_max: usize,
}

impl Rules {
    pub fn parse(rules: &[String], default_realm: String) -> Result<Self, RuleError> {
        let rules = rules
            .iter()
            .map(|text| Rule::parse(text))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            rules,
            default_realm,
        })
    }

    /// Returns the user name that the first matching rule gives to the principal.
    pub fn short_name(&self, principal: &Principal) -> Result<String, AcceptError> {
        // Like Kafka, accept only principals with one or two name components. A separator inside a
        // component could make it look like the name of another user.
        let is_mappable = matches!(principal.parts.len(), 1 | 2)
            && principal.parts.iter().all(|part| is_simple(part))
            && is_simple(&principal.realm);
        if !is_mappable {
            return Err(AcceptError::NoName(principal.clone()));
        }

        for rule in &self.rules {
            // A match is aborted if it needs too much backtracking. That ends the search, because a
            // later rule could map the principal to another user, with other permissions.
            let mapped = rule
                .apply(principal, &self.default_realm)
                .map_err(|error| AcceptError::RuleAborted(principal.clone(), error))?;
            let Some(name) = mapped else {
                continue;
            };

            if !is_simple(&name) {
                return Err(AcceptError::NoName(principal.clone()));
            }
            return Ok(Case::convert(rule.case(), name));
        }

        Err(AcceptError::NoName(principal.clone()))
    }
}

/// Returns whether a name is free of the separators of a principal.
fn is_simple(name: &str) -> bool {
    !name.contains(['/', '@'])
}

impl Rule {
    fn parse(text: &str) -> Result<Self, RuleError> {
        if text == "DEFAULT" {
            return Ok(Self::Default);
        }

        let mapping = Mapping::parse(text).map_err(|problem| problem.in_rule(text))?;
        Ok(Self::Mapping(Box::new(mapping)))
    }

    /// Returns the name before its case is converted, or `None` if the rule does not apply.
    fn apply(
        &self,
        principal: &Principal,
        default_realm: &str,
    ) -> Result<Option<String>, MatchError> {
        match self {
            Self::Default if principal.realm == default_realm => {
                Ok(principal.parts.first().cloned())
            }
            Self::Default => Ok(None),
            Self::Mapping(mapping) => mapping.apply(principal),
        }
    }

    fn case(&self) -> Option<Case> {
        match self {
            Self::Default => None,
            Self::Mapping(mapping) => mapping.case,
        }
    }
}

impl Mapping {
    fn parse(text: &str) -> Result<Self, RuleProblem> {
        let rest = text.strip_prefix("RULE:[").ok_or(INVALID_SYNTAX)?;
        let (part_count, rest) = rest.split_once(':').ok_or(INVALID_SYNTAX)?;
        let part_count = part_count
            .parse()
            .map_err(|_| RuleProblem::Syntax("a number after RULE:["))?;
        let (format, rest) = rest.split_once(']').ok_or(INVALID_SYNTAX)?;

        let (filter, rest) = parse_filter(rest)?;
        let (substitution, rest) = parse_substitution(rest)?;
        let (case, rest) = Case::strip(rest.strip_prefix('/').unwrap_or(rest));
        if !rest.is_empty() {
            return Err(RuleProblem::Syntax(
                "only g, /L or /U after the replacement",
            ));
        }

        Ok(Self {
            part_count,
            format: parse_format(format, part_count)?,
            filter,
            substitution,
            case,
        })
    }

    /// Returns the short name, or `None` if the rule does not apply.
    fn apply(&self, principal: &Principal) -> Result<Option<String>, MatchError> {
        let Some(name) = self.formatted(principal) else {
            return Ok(None);
        };
        if let Some(filter) = &self.filter
            && !filter.is_match(&name)?
        {
            return Ok(None);
        }

        let name = match &self.substitution {
            Some(Substitution {
                replacement,
                replacements_max,
            }) => replacement.replace(&name, *replacements_max)?,
            None => name,
        };
        Ok(Some(name))
    }

    /// Fills in the format. Returns `None` if the principal has another number of components.
    fn formatted(&self, principal: &Principal) -> Option<String> {
        if principal.parts.len() != self.part_count {
            return None;
        }

        let mut name = String::new();
        for piece in &self.format {
            let text = match piece {
                Piece::Text(text) => text,
                Piece::Part(0) => &principal.realm,
                Piece::Part(part) => principal.parts.get(part - 1)?,
            };
            name.push_str(text);
        }
        Some(name)
    }
}

/// Parses the format: text and `$` references.
fn parse_format(format: &str, part_count: usize) -> Result<Vec<Piece>, RuleProblem> {
    const INVALID_NUMBER: RuleProblem =
        RuleProblem::Syntax("the number of a component after $, or 0 for the realm");

    let mut segments = format.split('$');
    let leading_text = segments.next().unwrap_or_default();
    let mut pieces = vec![Piece::Text(leading_text.to_owned())];

    // Each further segment followed a `$`, so it starts with a number.
    for segment in segments {
        let digits = segment.bytes().take_while(u8::is_ascii_digit).count();
        let (number, text) = segment.split_at(digits);
        let number = match number.parse() {
            Ok(number) if number <= part_count => number,
            _ => return Err(INVALID_NUMBER),
        };
        pieces.extend([Piece::Part(number), Piece::Text(text.to_owned())]);
    }

    Ok(pieces)
}

/// Parses `(filter)` if the text starts with it, and returns the rest.
fn parse_filter(text: &str) -> Result<(Option<JavaPattern>, &str), RuleProblem> {
    let Some(rest) = text.strip_prefix('(') else {
        return Ok((None, text));
    };

    let (filter, rest) = rest.split_once(')').ok_or(INVALID_SYNTAX)?;
    Ok((Some(compile_full_match(filter)?), rest))
}

/// Parses a substitution if the text starts with one, and returns the rest.
fn parse_substitution(text: &str) -> Result<(Option<Substitution>, &str), RuleProblem> {
    let Some(rest) = text.strip_prefix("s/") else {
        return Ok((None, text));
    };

    let (pattern, rest) = rest.split_once('/').ok_or(INVALID_SYNTAX)?;
    let (replacement, rest) = rest.split_once('/').ok_or(INVALID_SYNTAX)?;
    let (replacements_max, rest) = match rest.strip_prefix('g') {
        Some(rest) => (usize::MAX, rest),
        None => (1, rest),
    };

    let substitution = Substitution {
        replacement: Replacement::new(pattern, replacement, MissingGroup::Invalid)?,
        replacements_max,
    };
    Ok((Some(substitution), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short(rules: &str, name: &str) -> Option<String> {
        let rules: Vec<String> = rules.split(", ").map(str::to_owned).collect();
        let rules = Rules::parse(&rules, "REALM".to_owned()).unwrap_or_else(|why| panic!("{why}"));

        let (parts, realm) = name.split_once('@').unwrap();
        let parts = parts.split('/').map(str::to_owned).collect();
        let realm = realm.to_owned();
        rules.short_name(&Principal { parts, realm }).ok()
    }

    #[test]
    fn the_first_matching_rule_applies() {
        for (rules, name, expected) in [
            ("DEFAULT", "alice@REALM", Some("alice")),
            ("DEFAULT", "kafka/host.example@REALM", Some("kafka")),
            ("DEFAULT", "alice@OTHER", None),
            ("DEFAULT", "a/b/c@REALM", None),
            ("RULE:[1:$1], DEFAULT", "alice@OTHER", Some("alice")),
            ("RULE:[1:$1@$0], DEFAULT", "alice@REALM", None),
            (
                "RULE:[1:$1@$0](.*@OTHER)s/@.*//, DEFAULT",
                "alice@OTHER",
                Some("alice"),
            ),
            (
                "RULE:[1:$1@$0](.*@OTHER)s/@.*//, DEFAULT",
                "alice@REALM",
                Some("alice"),
            ),
            ("RULE:[1:$1@$0](.*@OTHER)s/@.*//", "alice@REALM", None),
            (
                "RULE:[2:$1-$2](kafka-.*)s/kafka-(.*)/$1/",
                "kafka/host@REALM",
                Some("host"),
            ),
            ("RULE:[2:$1.$2$0]/U", "a/b@R", Some("A.BR")),
            ("RULE:[1:$1]s/a/b/", "aaa@R", Some("baa")),
            ("RULE:[1:$1]s/a/b/g/L", "aAa@R", Some("bab")),
            ("RULE:[1:$1]s/a/b/L", "aAa@R", Some("baa")),
            ("RULE:[1:$1]L", "ABC@R", Some("abc")),
            (
                r"RULE:[1:$1@$0]([\w-.]+@\p{Upper}+)s/@.*//",
                "a-b.c@R",
                Some("a-b.c"),
            ),
            ("RULE:[1:$1]s/(?<!^)a/b/g", "aaa@R", Some("abb")),
            ("RULE:[1:admin]", "anybody@R", Some("admin")),
        ] {
            assert_eq!(short(rules, name).as_deref(), expected, "{rules} {name}");
        }
    }

    /// A name component with special characters could otherwise be mapped to the name of another
    /// user.
    #[test]
    fn components_with_separators_are_rejected() {
        let rules = Rules::parse(&["DEFAULT".to_owned()], "REALM".to_owned())
            .unwrap_or_else(|why| panic!("{why}"));

        for part in ["alice@REALM", "kafka/host"] {
            let parts = vec![part.to_owned()];
            let realm = "REALM".to_owned();
            assert!(
                rules.short_name(&Principal { parts, realm }).is_err(),
                "{part}"
            );
        }
    }

    #[test]
    fn no_later_rule_applies_if_matching_is_aborted() {
        let rules = format!("RULE:[1:$1]({}b++), RULE:[1:admin]", r"a*\B".repeat(8));
        assert_eq!(short(&rules, "a@R").as_deref(), Some("admin"));
        assert_eq!(short(&rules, &format!("{}@R", "a".repeat(60))), None);
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rule in [
            "",
            "DEFAULT ",
            "default",
            "RULE:[1:$1",
            "RULE:[:$1]",
            "RULE:[1:$2]",
            "RULE:[1:$x]",
            "RULE:[1:$1](a",
            "RULE:[1:$1](a[)",
            "RULE:[1:$1]s/a/b",
            "RULE:[1:$1]s/a/$1/",
            "RULE:[1:$1]s/(a)/$2/",
            "RULE:[1:$1]s/a/b/x",
            "RULE:[1:$1]/L/U",
        ] {
            let rules = [rule.to_owned()];
            assert!(Rules::parse(&rules, String::new()).is_err(), "{rule}");
        }
    }
}
