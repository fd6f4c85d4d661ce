//! `sasl.kerberos.principal.to.local.rules`: maps Kerberos principals to user names for ACLs.
//!
//! ```text
//! RULE:[2:$1@$0](kafka-.*@PROD)s/@.*//L     for two components: format (0 is the realm), pattern that must match, substitution
//! DEFAULT                                   the first component, for the default realm of krb5.conf
//! ```
//! After the substitution, `g` replaces all occurrences, and `/L` and `/U` change the case. The
//! first matching rule applies. A result with `/` or `@` is rejected.

use ottla_pattern::{JavaPattern, MatchError};

use super::{AcceptError, Principal};
use crate::mapping_rules::{
    Case, MissingGroup, Replacement, RuleError, RuleProblem, compile_full_match,
};

pub struct Rules {
    rules: Vec<Rule>,
    default_realm: String,
}

enum Rule {
    Default,
    Form(Box<Form>),
}

struct Form {
    /// Number of name components that a principal must have for the rule to apply.
    parts: usize,
    format: Vec<Piece>,
    filter: Option<JavaPattern>,
    replacement: Option<(Replacement, usize)>,
    case: Option<Case>,
}

enum Piece {
    Text(String),
    /// Component number; 0 is the realm.
    Part(usize),
}

impl Rules {
    pub fn parse(rules: &[String], default_realm: String) -> Result<Self, RuleError> {
        let rule = |text: &String| match text.as_str() {
            "DEFAULT" => Ok(Rule::Default),
            text => Form::parse(text)
                .map(|form| Rule::Form(Box::new(form)))
                .map_err(|problem| problem.in_rule(text)),
        };
        Ok(Self {
            rules: rules.iter().map(rule).collect::<Result<_, _>>()?,
            default_realm,
        })
    }

    pub fn short_name(&self, principal: &Principal) -> Result<String, AcceptError> {
        let nobody = || AcceptError::NoName(principal.clone());
        let is_simple = |text: &String| !text.contains(['/', '@']);
        let names = principal.parts.iter().chain([&principal.realm]);
        // Like Kafka, accept only principals with one or two name components.
        if !matches!(principal.parts.len(), 1 | 2) || !names.clone().all(is_simple) {
            return Err(nobody());
        }
        let mut results = self.rules.iter().map(|rule| match rule {
            Rule::Default => {
                let first = principal
                    .parts
                    .first()
                    .filter(|_| principal.realm == self.default_realm);
                Ok(first.map(|first| (first.clone(), None)))
            }
            Rule::Form(form) => Ok(form.apply(principal)?.map(|name| (name, form.case))),
        });
        // An aborted match ends the search, because a later rule could grant other permissions.
        let short = results.find_map(Result::transpose).transpose();
        let short = short.map_err(|error| AcceptError::RuleAborted(principal.clone(), error))?;
        let short = short.filter(|(name, _)| is_simple(name));
        short
            .map(|(name, case)| Case::of(case, name))
            .ok_or_else(nobody)
    }
}

impl Form {
    fn parse(text: &str) -> Result<Self, RuleProblem> {
        let shape =
            || RuleProblem::Syntax("DEFAULT or RULE:[n:format](filter)s/pattern/replacement/");
        let rest = text.strip_prefix("RULE:[").ok_or_else(shape)?;
        let (parts, rest) = rest.split_once(':').ok_or_else(shape)?;
        let parts = parts.parse();
        let parts = parts.map_err(|_| RuleProblem::Syntax("a number after RULE:["))?;
        let (format, rest) = rest.split_once(']').ok_or_else(shape)?;
        let (filter, rest) = match rest.strip_prefix('(') {
            Some(rest) => {
                let (filter, rest) = rest.split_once(')').ok_or_else(shape)?;
                (Some(compile_full_match(filter)?), rest)
            }
            None => (None, rest),
        };
        let (substitution, rest) = match rest.strip_prefix("s/") {
            Some(rest) => {
                let (pattern, rest) = rest.split_once('/').ok_or_else(shape)?;
                let (replacement, rest) = rest.split_once('/').ok_or_else(shape)?;
                let substitution = Replacement::new(pattern, replacement, MissingGroup::Invalid)?;
                let all = rest.strip_prefix('g');
                let matches_max = if all.is_some() { usize::MAX } else { 1 };
                (Some((substitution, matches_max)), all.unwrap_or(rest))
            }
            None => (None, rest),
        };
        let (case, rest) = Case::strip(rest.strip_prefix('/').unwrap_or(rest));
        if !rest.is_empty() {
            return Err(RuleProblem::Syntax(
                "only g, /L or /U after the replacement",
            ));
        }
        Ok(Self {
            parts,
            format: pieces(format, parts)?,
            filter,
            replacement: substitution,
            case,
        })
    }

    /// Returns the short name, or `None` if the rule does not apply.
    fn apply(&self, principal: &Principal) -> Result<Option<String>, MatchError> {
        let Some(name) = self.formatted(principal) else {
            return Ok(None);
        };
        match (&self.filter, &self.replacement) {
            (Some(filter), _) if !filter.is_match(&name)? => Ok(None),
            (_, Some((substitution, matches_max))) => {
                substitution.replace(&name, *matches_max).map(Some)
            }
            (_, None) => Ok(Some(name)),
        }
    }

    fn formatted(&self, principal: &Principal) -> Option<String> {
        if principal.parts.len() != self.parts {
            return None;
        }
        let mut name = String::new();
        for piece in &self.format {
            name.push_str(match piece {
                Piece::Text(text) => text,
                Piece::Part(0) => &principal.realm,
                Piece::Part(part) => principal.parts.get(part - 1)?,
            });
        }
        Some(name)
    }
}

/// Parses the format: text and `$` references.
fn pieces(format: &str, parts: usize) -> Result<Vec<Piece>, RuleProblem> {
    const NUMBER: RuleProblem =
        RuleProblem::Syntax("the number of a component after $, or 0 for the realm");
    let (text, numbered) = format
        .split_once('$')
        .map_or((format, None), |(text, rest)| (text, Some(rest)));
    let mut pieces = vec![Piece::Text(text.to_owned())];
    for piece in numbered.into_iter().flat_map(|rest| rest.split('$')) {
        let digits = piece.bytes().take_while(u8::is_ascii_digit).count();
        let (number, text) = piece.split_at(digits);
        let number = number.parse().ok().filter(|number| *number <= parts);
        let number = number.ok_or(NUMBER)?;
        pieces.extend([Piece::Part(number), Piece::Text(text.to_owned())]);
    }
    Ok(pieces)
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
    fn parts_with_signs_are_nobodys() {
        let rules = Rules::parse(&["DEFAULT".to_owned()], "REALM".to_owned())
            .unwrap_or_else(|why| panic!("{why}"));
        for part in ["alice@REALM", "kafka/host"] {
            let (parts, realm) = (vec![part.to_owned()], "REALM".to_owned());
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
