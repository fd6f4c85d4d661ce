//! Splits an expression into tokens.

use std::str::CharIndices;

use crate::{FilterError, number};

/// Operators and punctuation. A symbol comes before those that are a prefix of it.
const SYMBOLS: [&str; 15] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "!", "(", ")", "[", "]", ".", ",",
];

const INVALID_NUMBER: &str =
    "invalid number; a string needs quotes, and so does a field such as value[\"a-b\"]";
const INVALID_ESCAPE: &str =
    r#"invalid escape sequence in this string; write \\ for a backslash, or use r"...""#;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    Name(&'a str),
    /// A number in the syntax of JSON.
    Number(&'a str),
    /// The content of a string, with its escape sequences replaced.
    String(String),
    Symbol(&'static str),
    End,
}

/// Returns the tokens with their byte positions, without [`Token::End`].
pub fn tokens(source: &str) -> Result<Vec<(usize, Token<'_>)>, FilterError> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let at = source.len() - rest.len();
        let (token, size_bytes) =
            token(rest).map_err(|message| FilterError::new(source, at, message))?;
        tokens.push((at, token));
        rest = rest[size_bytes..].trim_start();
    }
    Ok(tokens)
}

/// Returns the first token of `text`, and its size in bytes.
fn token(text: &str) -> Result<(Token<'_>, usize), &'static str> {
    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        return Ok((Token::Symbol(symbol), symbol.len()));
    }

    let mut characters = text.char_indices();
    match next_character(&mut characters) {
        Some(quote @ ('"' | '\'')) => string(characters, quote, false),
        Some('r') if text[1..].starts_with(['"', '\'']) => {
            let quote = next_character(&mut characters).unwrap_or('"');
            string(characters, quote, true)
        }
        Some('0'..='9' | '-') => {
            // Letters are included, so that `17abc` is one invalid number instead of two tokens.
            let number = prefix(text, |c| c.is_ascii_alphanumeric() || ".+-".contains(c));
            if !number::is_valid(number) {
                return Err(INVALID_NUMBER);
            }
            Ok((Token::Number(number), number.len()))
        }
        Some(first) if first.is_alphabetic() || first == '_' => {
            let name = prefix(text, |c| c.is_alphanumeric() || c == '_');
            Ok((Token::Name(name), name.len()))
        }
        Some('=') => Err("expected == instead of ="),
        Some('&') => Err("expected && instead of &"),
        Some('|') => Err("expected || instead of |"),
        _ => Err("unexpected character"),
    }
}

/// Returns the longest prefix of `text` whose characters all satisfy `is_part`.
fn prefix(text: &str, is_part: fn(char) -> bool) -> &str {
    let end = text.find(|c| !is_part(c)).unwrap_or(text.len());
    &text[..end]
}

fn next_character(characters: &mut CharIndices<'_>) -> Option<char> {
    let (_, character) = characters.next()?;
    Some(character)
}

/// Reads a string after its opening quote. A raw string has no escape sequences.
fn string(
    mut characters: CharIndices<'_>,
    quote: char,
    is_raw: bool,
) -> Result<(Token<'static>, usize), &'static str> {
    let mut text = String::new();
    while let Some((at, character)) = characters.next() {
        match character {
            _ if character == quote => return Ok((Token::String(text), at + 1)),
            '\\' if !is_raw => text.push(escaped(&mut characters).ok_or(INVALID_ESCAPE)?),
            _ => text.push(character),
        }
    }
    Err("this string has no closing quote")
}

/// Reads an escape sequence after its backslash.
fn escaped(characters: &mut CharIndices<'_>) -> Option<char> {
    let hex_digits = match next_character(characters)? {
        character @ ('\\' | '"' | '\'') => return Some(character),
        'b' => return Some('\u{8}'),
        'f' => return Some('\u{c}'),
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        _ => return None,
    };

    let mut code = 0;
    for _ in 0..hex_digits {
        let digit = next_character(characters)?.to_digit(16)?;
        code = code * 16 + digit;
    }
    char::from_u32(code)
}
