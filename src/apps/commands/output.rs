//! Results of commands: a table for terminals, JSON or YAML for scripts.

use std::io::{IsTerminal as _, stdout};

use clap::{Args, ValueEnum};
pub use ottla_client::count;
use ottla_client::{join, terminal};
use serde::Serialize;
use serde_json::Value;

use super::CommandError;

#[derive(Args, Clone, Copy, Debug)]
pub struct Output {
    /// Format of the result.
    #[arg(short = 'o', long = "output", value_enum, default_value_t = Format::Table, global = true)]
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns for people.
    Table,
    Json,
    Yaml,
}

impl Output {
    /// Prints a result: calls `text` for the table format, and serializes `value` for JSON and
    /// YAML.
    pub fn print<T: Serialize + ?Sized>(
        self,
        value: &T,
        text: impl FnOnce(),
    ) -> Result<(), CommandError> {
        let to_json =
            || serde_json::to_value(value).map_err(|error| CommandError::Failed(error.to_string()));

        match self.format {
            Format::Table => text(),
            Format::Json => println!("{:#}", to_json()?),
            Format::Yaml => print!("{}", yaml(&to_json()?)),
        }
        Ok(())
    }

    pub fn is_table(self) -> bool {
        self.format == Format::Table
    }

    /// Prints items. `columns` adds the columns of the table.
    pub fn list<'a, T: Serialize>(
        self,
        items: &'a [T],
        columns: impl FnOnce(Table<'a, T>) -> Table<'a, T>,
    ) -> Result<(), CommandError> {
        self.print(items, || columns(Table::new(items)).print())
    }
}

/// A table with a row for each item. Columns with only numbers are aligned to the right.
pub struct Table<'a, T> {
    items: &'a [T],
    /// Heading and cells of each column.
    columns: Vec<(&'static str, Vec<String>)>,
}

impl<'a, T> Table<'a, T> {
    pub fn new(items: &'a [T]) -> Self {
        Self {
            items,
            columns: Vec::new(),
        }
    }

    /// Adds a column. `cell` returns its value for an item, which is escaped for the terminal.
    pub fn column<C: ToString>(mut self, name: &'static str, cell: impl Fn(&'a T) -> C) -> Self {
        let cells = self.items.iter().map(|item| terminal::name(cell(item)));
        self.columns.push((name, cells.collect()));
        self
    }

    /// Prints the table. The heading is bold on a terminal.
    pub fn print(&self) {
        let lines = self.lines();
        let Some((heading, rows)) = lines.split_first() else {
            return;
        };

        if stdout().is_terminal() {
            // The `println!` of this crate would escape the control sequences.
            std::println!("\x1b[1m{heading}\x1b[0m");
        } else {
            println!("{heading}");
        }
        for row in rows {
            println!("{row}");
        }
    }

    /// Returns the heading and the rows.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![String::new(); self.items.len() + 1];
        for (name, cells) in &self.columns {
            let widest_cell = cells.iter().map(|cell| cell.chars().count()).max();
            let width = widest_cell.unwrap_or(0).max(name.len());
            let aligns_right = !cells.is_empty() && cells.iter().all(|cell| is_numeric(cell));

            let cells = std::iter::once(*name).chain(cells.iter().map(String::as_str));
            for (line, cell) in lines.iter_mut().zip(cells) {
                if aligns_right {
                    *line += &format!("{cell:>width$}  ");
                } else {
                    *line += &format!("{cell:width$}  ");
                }
            }
        }

        lines
            .iter()
            .map(|line| line.trim_end().to_owned())
            .collect()
    }
}

/// Returns whether a cell fits into a column of numbers: it is a number, a size such as `1.5 KiB`,
/// or has no value.
fn is_numeric(cell: &str) -> bool {
    if cell.is_empty() || cell == "-" {
        return true;
    }

    let without_unit = cell
        .strip_suffix('B')
        .and_then(|size| size.split(' ').next());
    without_unit.unwrap_or(cell).parse::<f64>().is_ok()
}

/// Returns the value as text, or a dash.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats ids, separated by commas.
pub fn ids(ids: &[i32]) -> String {
    join(ids, ",")
}

/// Formats a value as YAML. Strings other than plain words are quoted as in JSON, which is valid
/// YAML.
fn yaml(value: &Value) -> String {
    let mut text = String::new();
    write_yaml(&mut text, value, 0);
    text.trim_start_matches('\n').to_owned() + "\n"
}

/// Appends a value after its key or dash: a scalar on the same line, and each entry of a collection
/// on a new line.
fn write_yaml(text: &mut String, value: &Value, depth: usize) {
    let indent = "  ".repeat(depth);
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                text.push_str(&format!("\n{indent}{}:", scalar(name)));
                write_yaml(text, value, depth + 1);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                let mut inner = String::new();
                write_yaml(&mut inner, item, depth + 1);
                // The first field of an object follows the dash.
                text.push_str(&format!("\n{indent}- {}", inner.trim_start()));
            }
        }
        Value::String(value) => text.push_str(&format!(" {}", scalar(value))),
        other => text.push_str(&format!(" {other}")),
    }
}

/// Formats a string. It is quoted unless it is a word that YAML cannot mistake for another type.
fn scalar(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

    let is_word_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/');
    let is_word = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(is_word_char);
    let is_keyword = KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));

    if is_word && !is_keyword {
        text.to_owned()
    } else {
        Value::from(text).to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_aligned_to_the_right() {
        let rows = [("orders", 12), ("a", 3)];
        let table = Table::new(&rows)
            .column("TOPIC", |row| row.0)
            .column("PARTITIONS", |row| row.1);

        let lines = [
            "TOPIC   PARTITIONS",
            "orders          12",
            "a                3",
        ];
        assert_eq!(table.lines(), lines);
    }

    #[test]
    fn yaml_is_nested_by_indentation() {
        let value = json!([
            {"name": "a", "partitions": [{"id": 0, "isr": [1, 2]}]},
            {"name": "on"},
            {"name": "x: y"}
        ]);
        let text = "- name: a\n  partitions:\n    - id: 0\n      isr:\n        - 1\n        - \
                    2\n- name: \"on\"\n- name: \"x: y\"\n";

        assert_eq!(yaml(&value), text);
    }
}
