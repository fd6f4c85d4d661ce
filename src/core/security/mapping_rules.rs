//! Mapping rules with Java's regular expressions, for `ssl.principal.mapping.rules` and
//! `sasl.kerberos.principal.to.local.rules`.
//!
//! Both settings are lists of rules that turn the name of an authenticated client into a user name
//! for ACLs. A rule has a pattern, a replacement and an optional change of case. This module has
//! these common parts; the syntax around them differs between the settings.

pub use ottla_pattern::MissingGroup;
use ottla_pattern::{JavaPattern, Limits, MatchError, PatternError, Template};
use thiserror::Error;

/// An invalid rule.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{rule}: {problem}")]
pub struct RuleError {
    rule: String,
    problem: RuleProblem,
}

/// The reason why a rule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleProblem {
    #[error("expected {0}")]
    Syntax(&'static str),
    #[error("invalid pattern: {0}")]
    Pattern(#[from] PatternError),
}

impl RuleProblem {
    /// Adds the text of the rule that has this problem.
    pub fn in_rule(self, rule: &str) -> RuleError {
        RuleError {
            rule: rule.to_owned(),
            problem: self,
        }
    }
}

/// A pattern and its replacement.
#[derive(Clone, Debug)]
pub struct Replacement {
    pattern: JavaPattern,
    template: Template,
}

/// The case to which a rule converts its result: `L` or `U` at the end of the rule.
#[derive(Clone, Copy, Debug)]
pub enum Case {
    Lower,
    Upper,
}

impl Case {
    /// Parses the optional case flag at the end of a rule, and returns the rest.
    pub fn strip(text: &str) -> (Option<Self>, &str) {
        if let Some(rest) = text.strip_prefix('L') {
            (Some(Self::Lower), rest)
        } else if let Some(rest) = text.strip_prefix('U') {
            (Some(Self::Upper), rest)
        } else {
            (None, text)
        }
    }

    /// Converts `name` to this case. Without a case, it stays unchanged.
    pub fn convert(case: Option<Self>, name: String) -> String {
        match case {
            None => name,
            Some(Self::Lower) => name.to_lowercase(),
            Some(Self::Upper) => name.to_uppercase(),
        }
    }
}

/// Compiles a pattern that must match the whole text.
pub fn compile_full_match(pattern: &str) -> Result<JavaPattern, RuleProblem> {
    Ok(JavaPattern::whole(pattern, Limits::NAMES)?)
}

impl Replacement {
    /// Compiles a pattern that may match anywhere in a name. `missing` decides how a reference to a
    /// group that the pattern lacks is treated.
    pub fn new(
        pattern: &str,
        replacement: &str,
        missing: MissingGroup,
    ) -> Result<Self, RuleProblem> {
        let pattern = JavaPattern::anywhere(pattern, Limits::NAMES)?;
        let template =
            Template::parse(replacement, &pattern, missing).map_err(RuleProblem::Syntax)?;
        Ok(Self { pattern, template })
    }

    /// Behaves like Java's `replaceAll`, which also matches the empty string after a match, so `.*`
    /// is replaced twice. With `replacements_max` of one it behaves like `replaceFirst`.
    ///
    /// Fails if the match is aborted, because it exceeds the limit for backtracking.
    pub fn replace(&self, name: &str, replacements_max: usize) -> Result<String, MatchError> {
        let mut replaced = String::with_capacity(name.len());
        let mut previous_end = 0;

        for matched in self.pattern.find_all(name, replacements_max)? {
            let unmatched = name
                .get(previous_end..matched.range.start)
                .unwrap_or_default();
            replaced.push_str(unmatched);
            replaced.push_str(&self.template.expand(name, &matched));
            previous_end = matched.range.end;
        }

        replaced.push_str(name.get(previous_end..).unwrap_or_default());
        Ok(replaced)
    }
}
