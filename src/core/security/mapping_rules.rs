//! Mapping rules with Java's regular expressions, for `ssl.principal.mapping.rules` and
//! `sasl.kerberos.principal.to.local.rules`.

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

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RuleProblem {
    #[error("expected {0}")]
    Syntax(&'static str),
    #[error("invalid pattern: {0}")]
    Pattern(#[from] PatternError),
}

impl RuleProblem {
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

#[derive(Clone, Copy, Debug)]
pub enum Case {
    Lower,
    Upper,
}

impl Case {
    /// Parses the optional case flag at the end of a rule, and returns the rest.
    pub fn strip(text: &str) -> (Option<Self>, &str) {
        match (text.strip_prefix('L'), text.strip_prefix('U')) {
            (Some(rest), _) => (Some(Self::Lower), rest),
            (_, Some(rest)) => (Some(Self::Upper), rest),
            _ => (None, text),
        }
    }

    pub fn of(case: Option<Self>, name: String) -> String {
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
    /// is replaced twice. With a limit of one it behaves like `replaceFirst`.
    pub fn replace(&self, name: &str, replacements_max: usize) -> Result<String, MatchError> {
        let mut out = String::with_capacity(name.len());
        let mut copied = 0;
        for found in self.pattern.find_all(name, replacements_max)? {
            out.push_str(name.get(copied..found.range.start).unwrap_or_default());
            out.push_str(&self.template.expand(name, &found));
            copied = found.range.end;
        }
        out.push_str(name.get(copied..).unwrap_or_default());
        Ok(out)
    }
}
