//! Splits an expression into tokens.

use std::str::CharIndices;

use crate::{FilterError, number};

/// Operators and punctuation. A symbol comes before those that are a prefix of it.
const SYMBOLS: [&str; 15] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "!", "(", ")", "[", "]", ".", ",",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    Name(&'a str),
    /// A number in the syntax of JSON.
    Number(&'a str),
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
    let prefix =
        |is_part: fn(char) -> bool| &text[..text.find(|c| !is_part(c)).unwrap_or(text.len())];
    let mut characters = text.char_indices();
    match characters.next().map_or(' ', |(_, first)| first) {
        quote @ ('"' | '\'') => string(characters, quote, false),
        'r' if text[1..].starts_with(['"', '\'']) => {
            let quote = characters.next().map_or('"', |(_, quote)| quote);
            string(characters, quote, true)
        }
        '0'..='9' | '-' => {
            let number = prefix(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '+' | '-'));
            if !number::is_valid(number) {
                return Err(
                    "invalid number; a string needs quotes, and so does a field such as \
                     value[\"a-b\"]",
                );
            }
            Ok((Token::Number(number), number.len()))
        }
        first if first.is_alphabetic() || first == '_' => {
            let name = prefix(|c| c.is_alphanumeric() || c == '_');
            Ok((Token::Name(name), name.len()))
        }
        '=' => Err("expected == instead of ="),
        '&' => Err("expected && instead of &"),
        '|' => Err("expected || instead of |"),
        _ => Err("unexpected character"),
    }
}

/// Reads a string after its opening quote. A raw string has no escape sequences.
fn string(
    mut characters: CharIndices<'_>,
    quote: char,
    is_raw: bool,
) -> Result<(Token<'static>, usize), &'static str> {
    const INVALID_ESCAPE: &str =
        r#"invalid escape sequence in this string; write \\ for a backslash, or use r"...""#;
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
    let digits = match characters.next()?.1 {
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
    let code = (0..digits).try_fold(0, |code, _| {
        Some(code * 16 + characters.next()?.1.to_digit(16)?)
    });
    char::from_u32(code?)
}
