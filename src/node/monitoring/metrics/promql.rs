//! Extracts the series selectors, such as `name{label="value"}`, from a PromQL expression.
//!
//! A PromQL parser would reject the variables of Grafana and the templates of Helm. The expression
//! is therefore only split into tokens, with one regular expression. It tries all other kinds of
//! tokens first, so that only the remaining words are taken for the names of metrics.

use anyhow::Result;
use regex::{Captures, Regex};

/// The label that holds the name of a metric.
pub const NAME_LABEL: &str = "__name__";

/// A string literal of PromQL, in any of its three quotes.
const STRING: &str = r#""(?:[^"\\]|\\.)*"|'[^']*'|`[^`]*`"#;
/// A variable of Grafana in the form `${name}`.
const BRACED_VARIABLE: &str = r"\$\{[^}]*\}";
/// The name of a metric, which can contain variables.
const METRIC_NAME: &str = r"[\w:$]+";
const OPENING_BRACE: &str = r"\{";
const CLOSING_BRACE: &str = r"\}";
const NOT_CLOSING_BRACE: &str = r"[^}]";

/// The tokens that are not selectors, in the order in which they are tried.
const OTHER_TOKENS: &[&str] = &[
    STRING,
    // A comment.
    r"#.*",
    // A range, such as `[5m]`.
    r"\[[^\]]*\]",
    BRACED_VARIABLE,
    // A variable in the form `$name`, or a number.
    r"[$\d]\w*",
    // A list of labels, such as `sum by (topic)`.
    r"(?i:(?:\w+\s+)?\b(?:by|without)|on|ignoring|group_left|group_right)\s*\([^)]*\)",
    // A keyword.
    r"(?i:and|or|unless|bool|offset|group_left|group_right|inf|nan)\b",
    // The name of a function.
    r"\w+\s*\(",
];

/// A series selector of PromQL, such as `name{label="value"}`.
pub struct Selector<'a> {
    pub name: &'a str,
    pub matchers: Vec<Matcher<'a>>,
}

/// A condition on a label. Negative conditions are not extracted.
#[derive(Clone, Copy)]
pub struct Matcher<'a> {
    pub label: &'a str,
    pub operator: Operator,
    pub value: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// `=`
    Equal,
    /// `=~`
    Regex,
}

impl Matcher<'_> {
    /// Returns a selector of the metric `name` that has only this matcher.
    pub fn selector_text(&self, name: &str) -> String {
        let Self { label, value, .. } = self;
        let operator = match self.operator {
            Operator::Equal => "=",
            Operator::Regex => "=~",
        };

        let condition = format!(r#"{label}{operator}"{value}""#);
        format!("{name}{{{condition}}}")
    }
}

/// The compiled regular expressions that find selectors.
pub struct SelectorScanner {
    /// Matches one token. Only selectors have captures: `name`, `in_braces` and `bare_name`.
    token: Regex,
    /// Matches one matcher, and captures its label, operator and quoted value.
    matcher: Regex,
}

impl SelectorScanner {
    pub fn new() -> Result<Self> {
        // The braces of a selector end at the first `}` outside of a string and of a variable.
        let contents = format!("(?:{STRING}|{BRACED_VARIABLE}|{NOT_CLOSING_BRACE})*");
        let braces = format!("{OPENING_BRACE}(?<in_braces>{contents}){CLOSING_BRACE}");

        // A selector has braces with an optional name, or only a name.
        let with_braces = format!(r"(?<name>{METRIC_NAME})?\s*{braces}");
        let without_braces = format!("(?<bare_name>{METRIC_NAME})");

        let other_tokens = OTHER_TOKENS.join("|");
        Ok(Self {
            token: Regex::new(&format!("{other_tokens}|{with_braces}|{without_braces}"))?,
            matcher: Regex::new(&format!(r"(\w+)\s*(=~?)\s*({STRING})"))?,
        })
    }

    /// Returns the selectors in `text`, in their order.
    pub fn selectors<'a>(&self, text: &'a str) -> Vec<Selector<'a>> {
        self.token
            .captures_iter(text)
            .filter_map(|token| self.selector(&token))
            .collect()
    }

    /// Returns `None` if the token is not a selector.
    fn selector<'a>(&self, token: &Captures<'a>) -> Option<Selector<'a>> {
        let group = |name| token.name(name).map(|group| group.as_str());

        if let Some(name) = group("bare_name") {
            return Some(Selector {
                name,
                matchers: Vec::new(),
            });
        }

        let in_braces = group("in_braces")?;
        let matchers = self.matchers(in_braces);
        let name = group("name").unwrap_or_else(|| name_in_braces(in_braces, &matchers));
        Some(Selector { name, matchers })
    }

    fn matchers<'a>(&self, in_braces: &'a str) -> Vec<Matcher<'a>> {
        let mut matchers = Vec::new();
        for captures in self.matcher.captures_iter(in_braces) {
            let (_, [label, symbol, quoted]) = captures.extract();
            let operator = if symbol == "=~" {
                Operator::Regex
            } else {
                Operator::Equal
            };
            let value = quoted.get(1..quoted.len() - 1).unwrap_or_default();

            matchers.push(Matcher {
                label,
                operator,
                value,
            });
        }
        matchers
    }
}

/// Returns the name of a selector that starts with its braces: `{__name__="name"}` or `{"name"}`.
/// If it has none, the contents of the braces stand for it.
fn name_in_braces<'a>(in_braces: &'a str, matchers: &[Matcher<'a>]) -> &'a str {
    if let Some(matcher) = matchers.iter().find(|matcher| matcher.label == NAME_LABEL) {
        return matcher.value;
    }

    match in_braces.trim().strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').map_or(quoted, |(name, _)| name),
        None => in_braces,
    }
}
