//! Finds the secrets in the settings of a connector, and masks them in any text.
//!
//! [`Secrets::add_settings`] collects the secret settings and the values to hide. [`Secrets::mask`]
//! then replaces these values, and anything that looks like a secret in its context. The
//! documentation of the crate lists what counts as a secret.
//!
//! Terms:
//!
//! - A *reference* is a placeholder such as `${file:/path:key}`, which the worker resolves with a
//!   config provider. The reference is not secret, but its resolved value can be.
//! - A *literal* secret is written in the settings themselves, instead of coming from a reference.
//! - An *embedded* secret is a part of a longer text, such as the password in a URL.
//! - A *blanked* text has its references overwritten with NUL bytes, so that no pattern matches
//!   inside them. Its length is unchanged, so a position in it also applies to the original text.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::ops::Range;
use std::sync::LazyLock;

use percent_encoding::{percent_decode_str, utf8_percent_encode};
use regex::{Captures, Regex};
use serde_json::Value;

use crate::Settings;
use crate::connector::{CLASS, DEAD_LETTER_TOPIC, GROUP};
use crate::plugin::classes_by_prefix;
use crate::rest::ENCODED;

/// Replacement for a secret of any length.
pub const MASK: &str = "********";

/// Limits the time for masking. If a connector has more secret values, its texts are masked
/// completely.
const VALUES_MAX: usize = 500;
/// Shorter secrets occur in other words by chance, so they are masked only as whole words.
const SUBSTRING_BYTES_MIN: usize = 6;

/// Minimum length of a URL path segment that may be a token. Shorter segments count as ordinary
/// names.
const PATH_TOKEN_BYTES_MIN: usize = 20;

/// Settings of Connect itself that are never secret.
const PUBLIC_KEYS: &[&str] = &[
    "name",
    CLASS,
    "tasks.max",
    "topic",
    "topics",
    "topics.regex",
    "key.converter",
    "value.converter",
    "header.converter",
    "transforms",
    "predicates",
    GROUP,
    DEAD_LETTER_TOPIC,
];
/// Parts of the names of secret settings, in lower case and without separators.
const SECRET_NAMES: &[&str] = &[
    "accesskey",
    "accountkey",
    "apikey",
    "authorization",
    "connectionstring",
    "credential",
    "jaasconfig",
    "keyfile",
    "keystorekey",
    "licensekey",
    "passphrase",
    "passwd",
    "password",
    "privatekey",
    "pwd",
    "secret",
    "token",
    "userinfo",
];
/// Last words of settings that only describe a secret, such as `token.endpoint.url`.
const PUBLIC_SUFFIXES: &[&str] = &[
    "class", "enable", "enabled", "endpoint", "location", "ms", "path", "provider", "seconds",
    "source", "type", "url",
];

/// A reference to a config provider.
static REFERENCE: LazyLock<Regex> = LazyLock::new(|| regex(r"\$\{[\w.-]+:[^{}]*\}"));
/// The message of Kafka's `ConfigException`, with the value and the key.
static INVALID_VALUE: LazyLock<Regex> =
    LazyLock::new(|| regex(r"(?s)Invalid value (.*?) for configuration ([\w.-]+)"));
/// Secrets inside a text. Each capture group is a secret.
static EMBEDDED: LazyLock<[Regex; 5]> = LazyLock::new(|| {
    [
        // `scheme://user:PASSWORD@host`. The password may contain a comma or an @, and a comma may
        // also separate URLs. The first pattern allows commas, and the second one allows @.
        r"://[^\s:/@]*:([^\s@]+)@",
        r"://[^\s:/@]*:([^\s,]+)@",
        // `jdbc:oracle:thin:user/PASSWORD@host`
        r"(?i)jdbc:oracle:\w+:[^\s/@]+/(\S+)@",
        // `Authorization: Bearer TOKEN`
        r#"(?i)authorization\W{1,5}(?:basic|bearer) ([^\s"',]+)"#,
        // Options in JAAS text, query strings, connection strings and JSON.
        r#"(?ix)
            # A name that suggests a secret,
            (?: pass(?:word|wd|phrase) | pwd | secret | token
                | (?:access|account|api|private|secret)[._-]?key | [?&]sig )
            # then an equals sign, or the closing quote and the colon of a JSON name,
            (?: \s*= | "\s*: ) \s*
            # then the value.
            (?: "((?:[^"\\]|\\.)*)"  # in double quotes, with escape sequences
              | '([^']*)'            # in single quotes
              | \{([^}]*)\}          # in braces
              | ([^\s&;]+) )         # bare
            # Or the password of a user of the PLAIN login module.
            | user_\w+ = "([^"]*)"
        "#,
    ]
    .map(regex)
});

/// A secret HTTP header, such as `X-Api-Key: VALUE`. The capture group is the value.
///
/// Unlike `EMBEDDED`, the pattern is only applied to settings. In an error message, it would also
/// match the text after a schema subject, as in `orders-key: not found`.
static HEADER: LazyLock<Regex> = LazyLock::new(|| {
    regex(concat!(
        // The end of the name of the header.
        r"(?i)(?:\w-(?:auth|key|password|secret|signature|token)|\bapi_?key)",
        // The colon. The name and the value may be in quotes.
        r#"["']?[ \t]*:[ \t]*["']?"#,
        // The value, up to a quote or to the separator before the next header.
        r#"([^\s"',|]+)"#,
    ))
});

/// An HTTP URL. The capture group is its path.
static URL: LazyLock<Regex> = LazyLock::new(|| regex(r#"(?i)https?://[^\s/]+(/[^\s?#"',]+)"#));

#[allow(clippy::expect_used, reason = "the patterns are constants")]
fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("valid pattern")
}

/// Names of the settings with the type `PASSWORD`, by plugin class. `None` if the worker does not
/// describe the plugin.
pub(crate) type PasswordKeys = BTreeMap<String, Option<BTreeSet<String>>>;

/// The secrets of one connector. The default masks only secrets that are recognizable by their
/// context.
#[derive(Default)]
pub(crate) struct Secrets {
    /// Settings whose whole value is secret.
    keys: BTreeSet<String>,
    /// Settings that contain a reference. The worker quotes the resolved value if it is invalid.
    reference_keys: BTreeSet<String>,
    /// Texts that are masked wherever they occur.
    values: BTreeSet<String>,
}

impl Secrets {
    pub(crate) fn from_settings(settings: &Settings, password_keys: &PasswordKeys) -> Self {
        let mut secrets = Self::default();
        secrets.add_settings(settings, password_keys);
        secrets
    }

    /// Adds the secret settings of a connector, and the secrets inside the values of all its
    /// settings.
    pub(crate) fn add_settings(&mut self, settings: &Settings, password_keys: &PasswordKeys) {
        let classes = classes_by_prefix(settings);
        for (key, value) in settings {
            if is_secret_setting(key, &classes, password_keys) {
                self.add_secret_setting(key, value);
            }
            if REFERENCE.is_match(value) {
                self.reference_keys.insert(key.clone());
            }
            self.add_embedded_secrets(key, value);
        }
    }

    /// Adds a setting whose whole value is secret.
    fn add_secret_setting(&mut self, key: &str, value: &str) {
        self.keys.insert(key.to_owned());
        // A value that consists only of references reveals nothing, and stays readable.
        if !has_literal_secret(value) {
            return;
        }
        self.add_value(value);

        // Such a value is `USER:PASSWORD`, and a message may quote the password alone.
        if key.ends_with("user.info") {
            let (_, password) = value.split_once(':').unwrap_or_default();
            self.add_value(password);
        }
    }

    /// Adds the secrets that are a part of a value: passwords and tokens in options, HTTP headers
    /// and URLs.
    fn add_embedded_secrets(&mut self, key: &str, value: &str) {
        let blanked = blank_references(value);

        for range in embedded(&blanked) {
            self.add_value(value.get(range).unwrap_or_default());
        }

        for captures in HEADER.captures_iter(&blanked) {
            if let Some(secret) = captures.get(1)
                && !has_only_references(secret.as_str())
            {
                self.add_value(value.get(secret.range()).unwrap_or_default());
            }
        }

        for secret in secrets_in_paths(key, &blanked) {
            self.add_value(secret);
        }
    }

    /// Adds the value that the worker reports for a setting, if it is the result of a reference.
    pub(crate) fn add_resolved_value(&mut self, key: &str, value: &str) {
        if self.reference_keys.contains(key) {
            self.add_value(value);
        }
    }

    /// Adds a secret in the forms in which a message may quote it.
    fn add_value(&mut self, value: &str) {
        let value = value.trim();
        let percent_decoded = percent_decode_str(value).decode_utf8_lossy();
        let percent_encoded = utf8_percent_encode(value, ENCODED).to_string();
        let json = Value::from(value).to_string();
        // The JSON string without its enclosing quotes.
        let escaped = json.get(1..json.len() - 1).unwrap_or_default();
        // A value that was found inside quotes, as in JAAS text, still has its escape sequences.
        let unescaped = value.replace(r#"\""#, "\"").replace(r"\\", r"\");
        let forms = [
            value,
            &percent_decoded,
            &percent_encoded,
            escaped,
            &unescaped,
        ];

        // A message may also contain only a part of the value. A parser may quote one line of a PEM
        // key. And of `prefix${file:/path:key}`, only `prefix` appears unchanged, because the
        // worker has resolved the reference.
        let parts = value
            .lines()
            .flat_map(|line| REFERENCE.split(line))
            .map(str::trim)
            .filter(|part| part.len() >= SUBSTRING_BYTES_MIN);

        for form in forms.into_iter().chain(parts) {
            if !form.is_empty() && !self.has_too_many_values() {
                self.values.insert(form.to_owned());
            }
        }
    }

    /// Returns whether the limit has been exceeded, so that some secret values may be missing.
    fn has_too_many_values(&self) -> bool {
        self.values.len() > VALUES_MAX
    }

    /// Returns the value of a setting as it may be shown.
    pub(crate) fn mask_setting(&self, key: &str, value: &str) -> String {
        if PUBLIC_KEYS.contains(&key) {
            value.to_owned()
        } else if self.keys.contains(key) && has_literal_secret(value) {
            MASK.to_owned()
        } else {
            self.mask(value)
        }
    }

    /// Replaces each secret in a text by [`MASK`]. Adjacent or overlapping secrets share one mask.
    pub(crate) fn mask(&self, text: &str) -> String {
        // Some secrets were not recorded, so no part of the text is known to be safe.
        if self.has_too_many_values() && !text.is_empty() {
            return MASK.to_owned();
        }

        // All secrets are located before any is replaced, because they can overlap.
        let is_secret = self.locate(text);

        let mut masked = String::with_capacity(text.len());
        for (at, character) in text.char_indices() {
            if !is_secret[at] {
                masked.push(character);
            } else if at == 0 || !is_secret[at - 1] {
                masked.push_str(MASK);
            }
        }
        masked
    }

    /// Returns for each byte of the text whether it belongs to a secret.
    fn locate(&self, text: &str) -> Vec<bool> {
        let blanked = blank_references(text);
        let mut is_secret = vec![false; text.len()];

        for range in embedded(&blanked) {
            mark_secret(&mut is_secret, &blanked, range);
        }

        for value in &self.values {
            for (start, _) in text.match_indices(value) {
                let range = start..start + value.len();
                if range.len() >= SUBSTRING_BYTES_MIN || is_whole_word(text, &range) {
                    mark_secret(&mut is_secret, &blanked, range);
                }
            }
        }

        // The settings do not contain the resolved value of a reference, so `values` may lack it.
        // If the worker rejects that value, it reports "Invalid value VALUE for configuration KEY",
        // and the key shows that the value came from a reference.
        for captures in INVALID_VALUE.captures_iter(text) {
            if let (Some(value), Some(key)) = (captures.get(1), captures.get(2))
                && self.reference_keys.contains(key.as_str())
            {
                mark_secret(&mut is_secret, &blanked, value.range());
            }
        }

        is_secret
    }

    /// Masks all strings in `json`. The JSON parser has limited the depth.
    pub(crate) fn mask_json(&self, json: &mut Value) {
        match json {
            Value::String(text) => *text = self.mask(text),
            Value::Array(values) => values.iter_mut().for_each(|value| self.mask_json(value)),
            Value::Object(fields) => fields.values_mut().for_each(|value| self.mask_json(value)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

/// Marks a range of a text as secret, unless it contains only references and separators.
fn mark_secret(is_secret: &mut [bool], blanked: &str, range: Range<usize>) {
    let is_public = blanked.get(range.clone()).is_some_and(has_only_references);
    if !is_public {
        is_secret[range].fill(true);
    }
}

/// Returns whether the whole value of a setting is secret. `classes` is the result of
/// [`classes_by_prefix`].
fn is_secret_setting(
    key: &str,
    classes: &BTreeMap<String, &str>,
    password_keys: &PasswordKeys,
) -> bool {
    // A key such as `transforms.ALIAS.type` holds the class of a plugin.
    let names_plugin = match key.strip_suffix("type") {
        Some(prefix) => !prefix.is_empty() && classes.contains_key(prefix),
        None => false,
    };
    if names_plugin || PUBLIC_KEYS.contains(&key) {
        return false;
    }

    has_secret_name(key) || may_be_password(key, classes, password_keys)
}

/// Returns whether a plugin that receives this setting defines it as a password, or has no known
/// definitions.
fn may_be_password(
    key: &str,
    classes: &BTreeMap<String, &str>,
    password_keys: &PasswordKeys,
) -> bool {
    // Several plugins can receive one setting. The connector, whose prefix is empty, receives
    // `key.converter.secret` under that name, and the key converter receives it as `secret`. The
    // key is therefore split at its start and after each dot.
    let after_dots = key.match_indices('.').map(|(dot, _)| dot + 1);
    for prefix_end in once(0).chain(after_dots) {
        let (prefix, name) = key.split_at(prefix_end);
        let Some(class) = classes.get(prefix) else {
            continue;
        };

        // Without the definitions of the plugin, any of its settings may be a password.
        let Some(Some(passwords)) = password_keys.get(*class) else {
            return true;
        };
        if passwords.contains(name) {
            return true;
        }
    }
    false
}

/// Returns whether the name of a setting suggests a secret, as `db.password` and `api.key` do.
fn has_secret_name(key: &str) -> bool {
    let key = key.to_lowercase();
    let words: Vec<&str> = key.split(['.', '_', '-']).collect();

    let last_word = words.last().copied().unwrap_or_default();
    // `pass` counts only as the last word. As a part of a name, it would also match `bypass` and
    // `passthrough`.
    if last_word == "pass" {
        return true;
    }
    if PUBLIC_SUFFIXES.contains(&last_word) {
        return false;
    }

    let joined = words.concat();
    SECRET_NAMES.iter().any(|name| joined.contains(name))
}

/// Returns whether the value of a secret setting must be masked. That is unnecessary if config
/// providers supply the whole value, or all passwords of a JAAS text.
fn has_literal_secret(value: &str) -> bool {
    let blanked = blank_references(value);

    // Besides its references, a JAAS text has a class and options that are not secret. It is secret
    // only if it also has a literal password.
    let is_jaas_with_references = value.contains("LoginModule") && REFERENCE.is_match(value);
    if is_jaas_with_references {
        return embedded(&blanked).next().is_some();
    }

    !has_only_references(&blanked)
}

/// Overwrites references with NUL bytes, so that their colons do not look like those of a URL.
/// Positions stay the same.
fn blank_references(text: &str) -> String {
    let blank = |reference: &Captures<'_>| "\0".repeat(reference[0].len());
    REFERENCE.replace_all(text, blank).into_owned()
}

/// Returns whether a result of [`blank_references`] contains only references and separators.
fn has_only_references(blanked: &str) -> bool {
    blanked
        .chars()
        .all(|c| c == '\0' || c == ':' || c.is_whitespace())
}

/// Returns the positions of the secrets in a result of [`blank_references`].
fn embedded(blanked: &str) -> impl Iterator<Item = Range<usize>> {
    EMBEDDED
        .iter()
        .flat_map(move |pattern| pattern.captures_iter(blanked))
        // Group 0 is the whole match. Of the others, only the one in the matching alternative is
        // set.
        .filter_map(|captures| captures.iter().skip(1).flatten().next())
        .filter(|secret| !has_only_references(secret.as_str()))
        .map(|secret| secret.range())
}

/// Returns the segments of URL paths that look like tokens. The URL of a webhook is a credential,
/// so its whole path is secret.
fn secrets_in_paths<'a>(key: &str, blanked: &'a str) -> Vec<&'a str> {
    let mut secrets = Vec::new();
    for captures in URL.captures_iter(blanked) {
        let (url, [path]) = captures.extract();

        // A reference, which is blanked with NUL bytes, also ends a segment.
        let segments = path.split(['/', '\0']);
        secrets.extend(segments.filter(|segment| looks_like_token(segment)));

        let is_webhook = key.to_lowercase().contains("hook") || url.to_lowercase().contains("hook");
        let has_reference = path.contains('\0');
        if is_webhook && !has_reference {
            secrets.push(webhook_secret(url, path));
        }
    }
    secrets
}

fn looks_like_token(segment: &str) -> bool {
    segment.len() >= PATH_TOKEN_BYTES_MIN && segment.contains(|c: char| c.is_ascii_digit())
}

/// Returns the text to mask for a webhook. A short path may be an ordinary word, so it is masked
/// only as a part of its URL.
fn webhook_secret<'a>(url: &'a str, path: &'a str) -> &'a str {
    if path.len() < PATH_TOKEN_BYTES_MIN {
        url
    } else {
        path.trim_start_matches('/')
    }
}

fn is_whole_word(text: &str, range: &Range<usize>) -> bool {
    !text[..range.start].ends_with(char::is_alphanumeric)
        && !text[range.end..].starts_with(char::is_alphanumeric)
}
