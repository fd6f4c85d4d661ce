//! Lines of comma-separated values.

/// Longest value that is written without quotes.
const UNQUOTED_MAX: usize = 24;

/// Splits a line. Values can be in quotes, with doubled quotes inside.
pub fn parse(line: &str) -> Vec<String> {
    let mut cells = Vec::new();
    let mut cell = String::new();
    let mut is_quoted = false;
    let mut characters = line.chars().peekable();

    while let Some(character) = characters.next() {
        match character {
            '"' if is_quoted => {
                // A doubled quote stands for one quote. A single quote ends the quoted text.
                if characters.next_if_eq(&'"').is_some() {
                    cell.push('"');
                } else {
                    is_quoted = false;
                }
            }
            '"' if cell.is_empty() => is_quoted = true,
            ',' if !is_quoted => cells.push(std::mem::take(&mut cell)),
            character => cell.push(character),
        }
    }

    cells.push(cell);
    cells
}

/// Quotes a value under the same conditions as Apache Kafka's tools: if it is long or contains a
/// character below `-` in ASCII.
pub fn quote(value: &str) -> String {
    if value.chars().count() > UNQUOTED_MAX || value.contains(|character| character < '-') {
        format!("\"{}\"", value.replace('"', "\"\""))
    } else {
        value.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_values_are_read_back() {
        for value in [
            "orders",
            "a,b",
            "say \"hi\"",
            "a-name-with-more-than-24-characters",
        ] {
            assert_eq!(
                parse(&format!("{},1", quote(value))),
                [value, "1"],
                "{value}"
            );
        }
        assert_eq!(quote("orders"), "orders");
    }
}
