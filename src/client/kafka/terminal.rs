//! Escapes control characters in human-readable output.
//!
//! Clients choose group ids, client ids and the contents of records. A terminal executes the escape
//! sequences in them, which can change its title, its clipboard or the lines on the screen.
//!
//! The commands and tools import the macros of this module in place of those of the standard
//! library, so everything that they print is escaped. Line feeds and tabs are kept, because they
//! are the layout; [`name`] escapes them too. The notation is that of JSON, such as `\u001b`, so
//! JSON and YAML documents keep their meaning.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufWriter, IsTerminal as _, Stdout, Write, stdout};
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether [`name`] and the macros leave the text for standard output unchanged.
static IS_STDOUT_VERBATIM: AtomicBool = AtomicBool::new(false);

/// Disables escaping for standard output unless it is a terminal. Scripts expect the exact output
/// of Kafka's tools.
pub fn escape_only_for_terminal() {
    IS_STDOUT_VERBATIM.store(!stdout().is_terminal(), Ordering::Relaxed);
}

/// Escapes all control characters, so that the result is a single line.
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape_except(text, &[])
}

/// Escapes all control characters except line feeds and tabs.
pub fn escape_text(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Formats a name or a table cell for standard output. Line feeds are escaped, so that a name
/// cannot forge another row.
pub fn name(name: impl ToString) -> String {
    let name = name.to_string();
    if IS_STDOUT_VERBATIM.load(Ordering::Relaxed) {
        return name;
    }
    escape_line(&name).into_owned()
}

/// Formats text for standard output, with control characters escaped unless
/// [`escape_only_for_terminal`] has disabled that.
pub fn for_stdout(text: fmt::Arguments<'_>) -> String {
    if IS_STDOUT_VERBATIM.load(Ordering::Relaxed) {
        return text.to_string();
    }
    for_stderr(text)
}

/// Formats text for standard error, with control characters escaped.
pub fn for_stderr(text: fmt::Arguments<'_>) -> String {
    escape_text(&text.to_string()).into_owned()
}

/// Returns whether a character is a control character, separates lines, or overrides the direction
/// of the text.
fn is_special(c: char) -> bool {
    // U+2028 and U+2029 separate lines and paragraphs. U+202A to U+202E and U+2066 to U+2069 are
    // the bidirectional embeddings, overrides and isolates.
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the special characters of `text`, other than those in `exceptions`.
fn escape_except<'a>(text: &'a str, exceptions: &[char]) -> Cow<'a, str> {
    let is_escaped = |c: char| is_special(c) && !exceptions.contains(&c);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_escaped(c) => escaped.push(c),
            '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
    }
    Cow::Owned(escaped)
}

/// Writer that escapes like [`escape_text`], and writes bytes that are not UTF-8 as `\xff`. Each
/// write must contain whole characters.
pub struct Escaping<W> {
    out: W,
    is_enabled: bool,
}

/// Buffered standard output for records.
pub type RecordOutput = Escaping<BufWriter<Stdout>>;

/// Opens standard output for records. Only a terminal gets them escaped; files and pipes get their
/// exact bytes.
pub fn record_output() -> RecordOutput {
    Escaping {
        out: BufWriter::new(stdout()),
        is_enabled: stdout().is_terminal(),
    }
}

impl<W> Escaping<W> {
    /// Escapes everything that is written to `out`.
    pub fn new(out: W) -> Self {
        Self {
            out,
            is_enabled: true,
        }
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_enabled {
            return self.out.write(bytes);
        }

        for chunk in bytes.utf8_chunks() {
            self.out.write_all(escape_text(chunk.valid()).as_bytes())?;
            write!(self.out, "{}", chunk.invalid().escape_ascii())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Like [`std::print!`], with control characters escaped.
#[macro_export]
macro_rules! print {
    ($($text:tt)+) => {
        ::std::print!("{}", $crate::terminal::for_stdout(::std::format_args!($($text)+)))
    };
}

/// Like [`std::println!`], with control characters escaped.
#[macro_export]
macro_rules! println {
    () => { ::std::println!() };
    ($($text:tt)+) => {
        ::std::println!("{}", $crate::terminal::for_stdout(::std::format_args!($($text)+)))
    };
}

/// Like [`std::eprint!`], with control characters escaped.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)+) => {
        ::std::eprint!("{}", $crate::terminal::for_stderr(::std::format_args!($($text)+)))
    };
}

/// Like [`std::eprintln!`], with control characters escaped.
#[macro_export]
macro_rules! eprintln {
    () => { ::std::eprintln!() };
    ($($text:tt)+) => {
        ::std::eprintln!("{}", $crate::terminal::for_stderr(::std::format_args!($($text)+)))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        let text = "g\x1b]0;x\x07\r\u{9b}\x7f\u{202e}é\t\n";
        let escaped = r"g\u001b]0;x\u0007\r\u009b\u007f\u202eé";
        assert_eq!(escape_text(text), format!("{escaped}\t\n"));
        assert_eq!(escape_line(text), format!(r"{escaped}\t\n"));
    }

    #[test]
    fn a_control_character_cannot_be_split_between_writes() {
        let mut writer = Escaping::new(Vec::new());
        for bytes in [&b"a\xc2"[..], b"\x9b\x1b\n"] {
            writer.write_all(bytes).expect("written");
        }
        assert_eq!(writer.out, b"a\\xc2\\x9b\\u001b\n");
    }
}
