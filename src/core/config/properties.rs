//! Parser for Java's `.properties` format, compatible with `java.util.Properties`. Entries keep
//! their line number for error messages.
//!
//! A backslash at the end of a line continues it on the next one. `#` and `!` start a comment. The
//! key ends at the first unescaped `=`, `:` or white space. `\t \n \r \f \uXXXX` are escapes; any
//! other escaped character is used literally. Files are decoded as ISO 8859-1, as in Java.

/// One entry. Entries are in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    pub key: String,
    pub value: String,
    /// First line of the entry, starting at 1.
    pub line: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: malformed \\uxxxx encoding")]
pub struct PropertiesError {
    pub line: usize,
}

/// Decodes ISO 8859-1, in which each byte is one character.
pub fn latin1(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| char::from(*byte)).collect()
}

/// Parses all entries. If a key occurs several times, all its entries are returned; the last one
/// takes effect.
pub fn parse(text: &str) -> Result<Vec<Property>, PropertiesError> {
    let mut entries = Vec::new();
    for LogicalLine { line, content } in logical_lines(text) {
        let (key, value) = split_entry(&content);
        entries.push(Property {
            key: unescape(key).ok_or(PropertiesError { line })?,
            value: unescape(value).ok_or(PropertiesError { line })?,
            line,
        });
    }
    Ok(entries)
}

/// The text of one entry, which can span several lines of the file.
struct LogicalLine {
    /// Number of its first line.
    line: usize,
    content: String,
}

/// Joins continuation lines and removes comments, blank lines and leading white space.
fn logical_lines(text: &str) -> Vec<LogicalLine> {
    let mut lines = Vec::new();
    let mut natural = natural_lines(text)
        .map(|line| line.trim_start_matches(is_space))
        .enumerate();

    while let Some((index, first)) = natural.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }

        let mut content = String::new();
        let mut part = first;
        while let Some(continued) = strip_continuation(part) {
            content.push_str(continued);
            // The end of the file also ends the entry.
            part = natural.next().map_or("", |(_, next)| next);
        }
        content.push_str(part);

        lines.push(LogicalLine {
            line: index + 1,
            content,
        });
    }

    lines
}

/// Returns the line without its last backslash if it continues on the next line.
fn strip_continuation(line: &str) -> Option<&str> {
    // Two backslashes are an escaped backslash, so only an odd number continues the line.
    let backslashes = line.bytes().rev().take_while(|b| *b == b'\\').count();
    if backslashes % 2 == 1 {
        line.strip_suffix('\\')
    } else {
        None
    }
}

/// Splits text at `\n`, `\r` or `\r\n`.
fn natural_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split("\r\n").flat_map(|part| part.split(['\n', '\r']))
}

fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Splits a logical line into key and value, both still escaped.
fn split_entry(line: &str) -> (&str, &str) {
    let (key, rest) = line.split_at(key_end(line));

    // White space can surround the separator, or replace it.
    let rest = rest.trim_start_matches(is_space);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(is_space))
}

/// Returns the position of the first separator that is not escaped, or the length of the line.
fn key_end(line: &str) -> usize {
    let mut is_escaped = false;
    for (position, c) in line.char_indices() {
        let is_separator = is_space(c) || matches!(c, '=' | ':');
        if is_separator && !is_escaped {
            return position;
        }
        is_escaped = c == '\\' && !is_escaped;
    }

    line.len()
}

/// Resolves escapes. Returns `None` if `\u` is not followed by four hexadecimal digits.
fn unescape(text: &str) -> Option<String> {
    if !text.contains('\\') {
        return Some(text.to_owned());
    }

    // Java strings are UTF-16, so two `\u` escapes can form a surrogate pair.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    let mut buffer = [0u16; 2];

    while let Some(c) = chars.next() {
        if c != '\\' {
            units.extend_from_slice(c.encode_utf16(&mut buffer));
            continue;
        }

        match chars.next() {
            Some('u') => units.push(take_utf16_unit(&mut chars)?),
            Some(letter) => units.extend_from_slice(escaped_char(letter).encode_utf16(&mut buffer)),
            None => break,
        }
    }

    Some(String::from_utf16_lossy(&units))
}

/// Returns the character that a backslash followed by `letter` stands for.
fn escaped_char(letter: char) -> char {
    match letter {
        't' => '\t',
        'n' => '\n',
        'r' => '\r',
        'f' => '\x0c',
        other => other,
    }
}

/// Reads the four hexadecimal digits of a `\u` escape.
fn take_utf16_unit(chars: &mut std::str::Chars<'_>) -> Option<u16> {
    let mut unit = 0u16;
    for _ in 0..4 {
        let digit = chars.next()?.to_digit(16)?;
        unit = (unit << 4) | u16::try_from(digit).ok()?;
    }
    Some(unit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pairs(text: &str) -> Vec<(String, String, usize)> {
        parse(text)
            .expect("readable")
            .into_iter()
            .map(|p| (p.key, p.value, p.line))
            .collect()
    }

    fn one(text: &str) -> (String, String) {
        let entry = parse(text).expect("readable").remove(0);
        (entry.key, entry.value)
    }

    #[test]
    fn keys_end_at_equals_sign_colon_or_space() {
        for text in ["a=b", "a:b", "a b", "  a\t=  b", "a : b", "a\x0cb"] {
            assert_eq!(one(text), ("a".into(), "b".into()), "{text:?}");
        }
        assert_eq!(
            one("a= b "),
            ("a".into(), "b ".into()),
            "space at the end belongs to the value"
        );
        assert_eq!(one("a==b"), ("a".into(), "=b".into()));
        assert_eq!(one("a"), ("a".into(), String::new()));
        assert_eq!(one("a\\ b\\=c=d"), ("a b=c".into(), "d".into()));
        assert_eq!(one("=x"), (String::new(), "x".into()));
    }

    #[test]
    fn comments_blank_lines_and_continuations() {
        let text = "# c\n! c\n\nlisteners=a,\\\n   b,\\\r\n\tc\nx=1\\\\\ny=2\\";
        assert_eq!(
            pairs(text),
            [
                ("listeners".into(), "a,b,c".into(), 4),
                ("x".into(), "1\\".into(), 7),
                ("y".into(), "2".into(), 8),
            ]
        );
        assert_eq!(
            pairs("a=1\\\n# not a comment"),
            [("a".into(), "1# not a comment".into(), 1)]
        );
    }

    #[test]
    fn escapes() {
        assert_eq!(one("a=\\t\\u0041\\q\\\\"), ("a".into(), "\tAq\\".into()));
        assert_eq!(one("a=\\ud83d\\ude00"), ("a".into(), "\u{1f600}".into()));
        assert_eq!(parse("ok=1\na=\\u00g1"), Err(PropertiesError { line: 2 }));
    }

    #[test]
    fn bytes_are_latin1() {
        assert_eq!(latin1(&[b'a', 0xe9]), "a\u{e9}");
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[\\\\u0-9a-f=: \t\r\n#!]{0,60}") {
            let _ = parse(&text);
        }

        #[test]
        fn simple_pairs_round_trip(
            pairs in proptest::collection::vec(("[a-z.]{1,20}", "[a-zA-Z0-9/:,.-]{0,20}"), 0..10)
        ) {
            let text: String = pairs.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
            let entries = parse(&text).expect("readable");
            let read: Vec<_> = entries.into_iter().map(|p| (p.key, p.value)).collect();
            prop_assert_eq!(read, pairs);
        }
    }
}
