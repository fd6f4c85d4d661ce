//! Parses the text of `.proto` files, as far as values need it: options, services and extensions are skipped.

use super::schema::{Enum, Field, Kind, ProtobufSchema, json_name};
use crate::schema_registry::input::Invalid;

/// Maximum depth of messages inside others. Protobuf's own limit.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    /// Keyword, name with dots, or number.
    Word(&'a str),
    /// Content of a string. Escape sequences remain.
    Text(&'a str),
    Symbol(char),
}

struct Parser<'a, 's> {
    rest: &'a str,
    schema: &'s mut ProtobufSchema,
}

/// Adds the messages and enums of a file.
pub fn parse(text: &str, schema: &mut ProtobufSchema) -> Result<(), Invalid> {
    let mut parser = Parser { rest: text, schema };
    let mut package = "";
    while let Some(token) = parser.next()? {
        match token {
            Token::Word("package") => package = parser.word()?,
            Token::Word("message") => parser.message(package, None, DEPTH_MAX)?,
            Token::Word("enum") => parser.enumeration(package)?,
            Token::Symbol(';') | Token::Word("export" | "local") => {}
            _ => parser.skip_statement()?,
        }
    }
    Ok(())
}

impl<'a> Parser<'a, '_> {
    fn message(&mut self, scope: &str, parent: Option<usize>, depth_left: usize) -> Result<(), Invalid> {
        let name = self.word()?;
        let index = self.schema.add_message(scope, name, parent)?;
        self.expect('{')?;
        self.body(index, depth_left)
    }

    /// Parses the content of a message, and its closing brace.
    fn body(&mut self, index: usize, depth_left: usize) -> Result<(), Invalid> {
        let depth_left = depth_left
            .checked_sub(1)
            .ok_or("the schema is nested too deeply")?;
        let message = self.schema.messages.get(index);
        let scope = message
            .map(|message| message.full_name.clone())
            .unwrap_or_default();
        let mut is_in_oneof = false;
        loop {
            match self.some()? {
                Token::Symbol('}') if is_in_oneof => is_in_oneof = false,
                Token::Symbol('}') => return Ok(()),
                Token::Symbol(';') => {}
                Token::Word("message") => self.message(&scope, Some(index), depth_left)?,
                Token::Word("enum") => self.enumeration(&scope)?,
                Token::Word("oneof") => {
                    self.word()?;
                    self.expect('{')?;
                    is_in_oneof = true;
                }
                Token::Word("option") => {
                    // Descriptors that were converted to text contain the entries of maps as messages.
                    if self.rest.trim_start().starts_with("map_entry")
                        && let Some(message) = self.schema.messages.get_mut(index)
                    {
                        message.is_map_entry = true;
                    }
                    self.skip_statement()?;
                }
                Token::Word("extensions" | "reserved" | "extend") => self.skip_statement()?,
                Token::Word("repeated") => {
                    let kind = self.word()?;
                    self.field(index, kind, true, depth_left)?;
                }
                Token::Word("optional" | "required") => {
                    let kind = self.word()?;
                    self.field(index, kind, false, depth_left)?;
                }
                Token::Word(kind) => self.field(index, kind, false, depth_left)?,
                token => return Err(unexpected(token)),
            }
        }
    }

    /// Parses the rest of a field after its type.
    fn field(
        &mut self,
        message: usize,
        kind: &str,
        is_repeated: bool,
        depth_left: usize,
    ) -> Result<(), Invalid> {
        let entry = if kind == "map" && self.rest.trim_start().starts_with('<') {
            self.expect('<')?;
            let key = Kind::parse(self.word()?);
            self.expect(',')?;
            let value = Kind::parse(self.word()?);
            self.expect('>')?;
            Some((key, value))
        } else {
            None
        };
        let name = self.word()?;
        self.expect('=')?;
        let number = u64::try_from(self.number()?).map_err(|_| "a field has a negative number")?;
        let mut json = json_name(name);
        let end = self.options(&mut json)?;
        let is_map = entry.is_some();
        let kind = match entry {
            Some((key, value)) => self.schema.add_map_entry(message, name, key, value)?,
            None => Kind::parse(kind),
        };
        let kind = if kind == Kind::Named("group".to_owned()) && end == Token::Symbol('{') {
            // A group defines a message, and a field with its name in lower case.
            json = json.to_lowercase();
            let scope = self
                .schema
                .messages
                .get(message)
                .map(|message| message.full_name.clone());
            let group = self
                .schema
                .add_message(&scope.unwrap_or_default(), name, Some(message))?;
            self.body(group, depth_left)?;
            Kind::Message(group)
        } else if end == Token::Symbol(';') {
            kind
        } else {
            return Err(unexpected(end));
        };
        self.schema.add_field(
            message,
            Field {
                number,
                name: json,
                kind,
                is_repeated: is_repeated || is_map,
            },
        );
        Ok(())
    }

    /// Parses the options of a field or an enum value. Returns the token after them. `json_name` replaces the name.
    fn options(&mut self, name: &mut String) -> Result<Token<'a>, Invalid> {
        let first = self.some()?;
        if first != Token::Symbol('[') {
            return Ok(first);
        }
        let mut depth = 1;
        let mut previous = [first; 2];
        while depth > 0 {
            let token = self.some()?;
            match token {
                Token::Symbol('[' | '{') => depth += 1,
                Token::Symbol(']' | '}') => depth -= 1,
                Token::Text(text) if previous == [Token::Word("json_name"), Token::Symbol('=')] => {
                    *name = text.to_owned();
                }
                _ => {}
            }
            previous = [previous[1], token];
        }
        self.some()
    }

    fn enumeration(&mut self, scope: &str) -> Result<(), Invalid> {
        let name = self.word()?;
        self.expect('{')?;
        let mut values = Enum::new();
        loop {
            match self.some()? {
                Token::Symbol('}') => break,
                Token::Symbol(';') => {}
                Token::Word("option" | "reserved") => self.skip_statement()?,
                Token::Word(value) => {
                    self.expect('=')?;
                    let number = self.number()?;
                    let end = self.options(&mut String::new())?;
                    if end != Token::Symbol(';') {
                        return Err(unexpected(end));
                    }
                    // Further names of the same number are aliases.
                    values.entry(number as i32).or_insert(value.to_owned());
                }
                token => return Err(unexpected(token)),
            }
        }
        self.schema.add_enum(scope, name, values)
    }

    /// Skips tokens up to a semicolon or the end of a block.
    fn skip_statement(&mut self) -> Result<(), Invalid> {
        let mut depth = 0_usize;
        loop {
            match self.some()? {
                Token::Symbol('{' | '[') => depth += 1,
                Token::Symbol('}') if depth <= 1 => return Ok(()),
                Token::Symbol('}' | ']') => depth = depth.saturating_sub(1),
                Token::Symbol(';') if depth == 0 => return Ok(()),
                _ => {}
            }
        }
    }

    fn number(&mut self) -> Result<i64, Invalid> {
        let (sign, text) = match self.some()? {
            Token::Symbol('-') => (-1, self.word()?),
            Token::Word(text) => (1, text),
            token => return Err(unexpected(token)),
        };
        let number = match text.strip_prefix("0x").or(text.strip_prefix("0X")) {
            Some(digits) => i64::from_str_radix(digits, 16),
            None if text.len() > 1 && text.starts_with('0') => i64::from_str_radix(text, 8),
            None => text.parse(),
        };
        let number = number.ok().and_then(|number| number.checked_mul(sign));
        number.ok_or_else(|| format!("the Protobuf schema has an invalid number {text}").into())
    }

    fn word(&mut self) -> Result<&'a str, Invalid> {
        match self.some()? {
            Token::Word(word) => Ok(word),
            token => Err(unexpected(token)),
        }
    }

    fn expect(&mut self, symbol: char) -> Result<(), Invalid> {
        match self.some()? {
            token if token == Token::Symbol(symbol) => Ok(()),
            token => Err(unexpected(token)),
        }
    }

    fn some(&mut self) -> Result<Token<'a>, Invalid> {
        self.next()?
            .ok_or_else(|| "the Protobuf schema ends unexpectedly".into())
    }

    fn next(&mut self) -> Result<Option<Token<'a>>, Invalid> {
        loop {
            self.rest = self.rest.trim_start();
            let end = if self.rest.starts_with("//") {
                "\n"
            } else if self.rest.starts_with("/*") {
                "*/"
            } else {
                break;
            };
            self.rest = self.rest.split_once(end).map_or("", |(_, rest)| rest);
        }
        let Some(first) = self.rest.chars().next() else {
            return Ok(None);
        };
        let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
        let (token, length) = if is_word(first) {
            let word = self.rest.split(|c| !is_word(c)).next().unwrap_or_default();
            (Token::Word(word), word.len())
        } else if matches!(first, '"' | '\'') {
            let text = string(self.rest, first).ok_or("the Protobuf schema has a string without an end")?;
            (Token::Text(text), text.len() + 2)
        } else {
            (Token::Symbol(first), first.len_utf8())
        };
        self.rest = self.rest.get(length..).unwrap_or_default();
        Ok(Some(token))
    }
}

/// Returns the content of the string at the start of the text.
fn string(text: &str, quote: char) -> Option<&str> {
    let content = text.get(1..)?;
    let mut is_escaped = false;
    let end = content.find(|c| {
        let is_end = c == quote && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    });
    content.get(..end?)
}

fn unexpected(token: Token<'_>) -> Invalid {
    let text = match token {
        Token::Word(text) | Token::Text(text) => text.to_owned(),
        Token::Symbol(symbol) => symbol.to_string(),
    };
    format!("the Protobuf schema is invalid at '{text}'").into()
}
