//! Removes secrets from messages that quote a key or a value.
//!
//! Hiding only the settings of the type PASSWORD is not enough:
//!
//! - A stray backslash at the end of a line appends the next line to a harmless value. The error
//!   about that value would quote `8ssl.key.password=secret`.
//! - A missing backslash in a multi-line private key turns each following line into an unknown
//!   setting, whose name a warning would quote.
//! - A URL can contain a password or a signature.
//!
//! This module therefore searches the text of the message for the names of secret settings. A
//! properties file can separate a name from its value by `=`, by `:` or by white space, so the
//! search covers all three forms. The message is cut off at the first value that it finds.

use crate::balancer;
use crate::defs::{self, Scope};
use crate::synonyms::listener_base;

const HIDDEN: &str = "[hidden]";

/// Suffixes of the names of secret settings and JAAS options, in lower case. In a message, the text
/// after such a suffix and `=` is hidden.
const SECRET_SUFFIXES: [&str; 8] = [
    "password",
    "secret",
    "token",
    "key",
    "jaas.config",
    "user.info",
    "connection.string",
    "credentials.json",
];

/// Suffixes after which a colon or white space also starts a secret. `SECRET_SUFFIXES` is too
/// general for these separators: it would also match sentences and file names, as in
/// `server.key: not found`.
const UNAMBIGUOUS_SUFFIXES: [&str; 12] = [
    ".password",
    ".secret",
    ".token",
    "keystore.key",
    "secret.key",
    "master.key",
    "account.key",
    "jaas.config",
    "user.info",
    "connection.string",
    "secret.access.key",
    "gcs.credentials.json",
];

/// Words that follow the name of a setting in a sentence, as in `ssl.key.password is not given`.
const SENTENCE_WORDS: [&str; 7] = ["is", "has", "does", "must", "for", "of", "or"];

/// A Kerberos option that contains `key=`, but is not a secret.
const STORE_KEY: &str = "storekey=true";

/// Start of the JSON parser's error for a string in an unexpected place. The error goes on to quote
/// the string, which can be a secret, such as credentials that were encoded as JSON twice.
const QUOTED_JSON: &str = "invalid type: string ";

/// Prefixes of placeholder values in advice such as `add password=... here`. They are not hidden.
const PLACEHOLDERS: [&str; 3] = ["...", "\"...", "<"];

/// Returns the message without the credentials and queries of URLs, and without the text after the
/// name of a secret.
pub fn without_secrets(message: &str) -> String {
    // A secret can contain any character, so its end is unknown.
    let message = match before_first_secret(message) {
        Some(before) => format!("{before}{HIDDEN}"),
        None => message.to_owned(),
    };

    let words: Vec<_> = message.split(' ').map(without_credentials).collect();
    words.join(" ")
}

/// Returns the part of a message before the first value that may be a secret.
fn before_first_secret(message: &str) -> Option<&str> {
    for start in secret_starts(message) {
        let Some((before, value)) = message.split_at_checked(start) else {
            continue;
        };

        let is_placeholder = PLACEHOLDERS.iter().any(|prefix| value.starts_with(prefix));
        if !is_placeholder {
            return Some(before);
        }
    }

    None
}

/// Returns the positions at which a secret may start, in ascending order.
fn secret_starts(message: &str) -> Vec<usize> {
    // Mask `STORE_KEY`, so that it is not taken for a secret. Neither step changes the length, so
    // positions in `lower_case` also apply to `message`.
    let lower_case = message
        .to_ascii_lowercase()
        .replace(STORE_KEY, &"-".repeat(STORE_KEY.len()));

    let mut starts = value_starts(&lower_case, &SECRET_SUFFIXES, '=');
    starts.extend(value_starts(&lower_case, &UNAMBIGUOUS_SUFFIXES, ':'));
    starts.extend(value_starts_after_space(&lower_case));
    for (position, text) in lower_case.match_indices(QUOTED_JSON) {
        starts.push(position + text.len());
    }

    starts.sort_unstable();
    starts
}

/// Returns the position after each `separator` that follows one of the names. White space may come
/// between them.
fn value_starts(text: &str, names: &[&str], separator: char) -> Vec<usize> {
    let mut starts = Vec::new();
    for (position, _) in text.match_indices(separator) {
        let (before, _) = text.split_at(position);
        if ends_with_any(before.trim_end(), names) {
            starts.push(position + separator.len_utf8());
        }
    }

    starts
}

/// Returns the start of each value that only white space separates from its name, which a
/// properties file allows.
fn value_starts_after_space(text: &str) -> Vec<usize> {
    let mut starts = Vec::new();
    for (position, _) in text.match_indices([' ', '\t', '\x0c']) {
        let (before, after) = text.split_at(position);
        if !ends_with_any(before, &UNAMBIGUOUS_SUFFIXES) {
            continue;
        }
        let Some(next_word) = after.split_whitespace().next() else {
            continue;
        };

        // `value_starts` covers the form `name = value`.
        let has_separator = next_word.starts_with(['=', ':']);
        let is_sentence = SENTENCE_WORDS.contains(&next_word);
        if !has_separator && !is_sentence {
            let value = after.trim_start();
            starts.push(text.len() - value.len());
        }
    }

    starts
}

fn ends_with_any(text: &str, suffixes: &[&str]) -> bool {
    suffixes.iter().any(|suffix| text.ends_with(suffix))
}

/// Hides the user information and the query if the word is a URL.
fn without_credentials(word: &str) -> String {
    let Some((scheme, rest)) = word.split_once("://") else {
        return word.to_owned();
    };

    let rest = match rest.rsplit_once('@') {
        // The URL is ambiguous: either the `@` is part of the query, or the `?` is part of the
        // password. Both sides of the `@` may be secret.
        Some((before, _)) if before.contains('?') => HIDDEN.to_owned(),
        Some((_, host)) => format!("{HIDDEN}@{host}"),
        None => rest.to_owned(),
    };
    match rest.split_once('?') {
        Some((path, _)) => format!("{scheme}://{path}?{HIDDEN}"),
        None => format!("{scheme}://{rest}"),
    }
}

/// Returns whether the name of a setting suggests a secret. Plugins define settings whose types are
/// unknown.
pub fn is_secret_name(key: &str) -> bool {
    ends_with_any(&key.to_ascii_lowercase(), &SECRET_SUFFIXES)
}

/// Returns the value of a dynamic broker setting, or a placeholder. As in DescribeConfigs, an
/// unknown setting counts as a secret.
pub fn shown_broker_value(key: &str, value: &str) -> String {
    // Ottla's replica balancer has no definitions for its keys, but they never hold secrets.
    if balancer::is_key(key) {
        return value.to_owned();
    }

    match defs::find(Scope::Broker, listener_base(key).unwrap_or(key)) {
        Some(def) if !def.is_sensitive() => without_secrets(value),
        _ => HIDDEN.to_owned(),
    }
}

/// Returns the key of an unknown setting, or a placeholder if the line may be a part of a password
/// or a private key.
pub(super) fn shown_key<'a>(key: &'a str, value: &str) -> &'a str {
    // Base64 ends with up to two equals signs. The parser takes the first one for the separator, so
    // the last line of a private key can have the value `=`.
    let has_value = !value.trim().trim_start_matches('=').is_empty();

    // Real keys start with a word such as `log.`, whereas Base64 contains no dots.
    let is_lower_case = |word: &str| word.bytes().all(|byte| byte.is_ascii_lowercase());
    let has_prefix = key
        .split_once('.')
        .is_some_and(|(first, _)| is_lower_case(first));

    if has_value || has_prefix {
        key
    } else {
        "a line without a value"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secrets_are_removed() {
        for (message, expected) in [
            ("1a.Password=b c: invalid", "1a.Password=[hidden]"),
            ("s3://a:b/c@d/e is invalid", "s3://[hidden]@d/e is invalid"),
            ("https://a/b?sig=c fails", "https://a/b?[hidden] fails"),
            ("https://a/b?user=c@d&sig=e fails", "https://[hidden] fails"),
            (
                "8gcs.credentials.json {b}",
                "8gcs.credentials.json [hidden]",
            ),
            ("user.password of the Secret", "user.password of the Secret"),
            ("add password=... here", "add password=... here"),
            ("8ssl.key.password = b", "8ssl.key.password =[hidden]"),
            ("8ssl.key.password: b", "8ssl.key.password:[hidden]"),
            ("8ssl.key.password b c", "8ssl.key.password [hidden]"),
            ("8 sasl.jaas.config\tb", "8 sasl.jaas.config\t[hidden]"),
            ("ssl.key.password is given", "ssl.key.password is given"),
            ("a/server.key: not found", "a/server.key: not found"),
            ("storeKey=true apiKey=b", "storeKey=true apiKey=[hidden]"),
            ("A://a:1 and 1@b:2", "A://a:1 and 1@b:2"),
        ] {
            assert_eq!(without_secrets(message), expected);
        }
    }
}
