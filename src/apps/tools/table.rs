//! Tables as Apache Kafka's tools print them.

use std::fmt;
use std::iter::repeat_n;

use ottla_client::terminal;

/// A table that is built column by column. Columns are padded, and separated by spaces.
pub struct Table<'a, T> {
    rows: &'a [T],
    /// The heading, and a line for each row.
    lines: Vec<String>,
    /// Text to insert before the next column.
    separator: &'static str,
}

impl<'a, T> Table<'a, T> {
    pub fn new(rows: &'a [T]) -> Self {
        Self {
            rows,
            lines: vec![String::new(); rows.len() + 1],
            separator: "",
        }
    }

    /// Adds a column that is as wide as its longest cell, and at least `width_min`.
    pub fn column<C: ToString>(&mut self, name: &str, width_min: usize, cell: impl Fn(&'a T) -> C) {
        let cells = self.cells(name, cell);
        let longest = cells.iter().map(|cell| cell.chars().count()).max();
        self.push_column(&cells, longest.unwrap_or(0).max(width_min));
    }

    /// Adds a column with a fixed width. Longer cells are not truncated. A width of 0 disables
    /// padding.
    pub fn fixed<C: ToString>(&mut self, name: &str, width: usize, cell: impl Fn(&'a T) -> C) {
        let cells = self.cells(name, cell);
        self.push_column(&cells, width);
    }

    /// Adds a column in the format of newer tools, in which a tab follows each column.
    pub fn tabbed<C: ToString>(&mut self, name: &str, cell: impl Fn(&'a T) -> C) {
        self.column(name, 0, cell);

        for line in &mut self.lines {
            line.push('\t');
        }
        self.separator = "";
    }

    /// Leaves out the space before the next column.
    pub fn skip_space(&mut self) {
        self.separator = "";
    }

    /// Returns the heading and the text of each row, with control characters escaped.
    fn cells<C: ToString>(&self, name: &str, cell: impl Fn(&'a T) -> C) -> Vec<String> {
        let cells = self.rows.iter().map(|row| terminal::name(cell(row)));
        std::iter::once(name.to_owned()).chain(cells).collect()
    }

    fn push_column(&mut self, cells: &[String], width: usize) {
        for (line, cell) in self.lines.iter_mut().zip(cells) {
            *line += self.separator;
            *line += cell;

            // Pad manually: `format!` panics for widths above 65535, and the assignment of a group
            // member can be longer than that.
            line.extend(repeat_n(' ', width.saturating_sub(cell.chars().count())));
        }
        self.separator = " ";
    }
}

impl<T> fmt::Display for Table<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.lines.join("\n"))
    }
}

/// Returns the value as text, or a dash.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_padded() {
        let rows = [("größe", 1), ("a", 20)];
        let mut table = Table::new(&rows);
        table.column("ID", 3, |row| row.0);
        table.fixed("N", 4, |row| row.1);
        table.fixed("END", 0, |_| "-");

        assert_eq!(
            table.to_string(),
            "ID    N    END\ngröße 1    -\na     20   -"
        );
    }

    #[test]
    fn columns_can_be_wider_than_a_format_string_allows() {
        let rows = ["x".repeat(70_000), "y".to_owned()];
        let mut table = Table::new(&rows);
        table.column("", 0, |row| row);
        assert_eq!(table.to_string().len(), 3 * 70_000 + 2);
    }
}
