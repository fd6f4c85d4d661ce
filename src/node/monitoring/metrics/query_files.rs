//! Finds the PromQL expressions in files with alert rules of Prometheus or dashboards of Grafana.
//!
//! The files can also be wrapped in Kubernetes resources. So no schema is assumed: the whole JSON
//! or YAML tree is searched for the keys that hold queries.

use anyhow::{Result, anyhow};
use serde_json::Value;

use super::exporter::yaml_options;

/// A PromQL expression in a file.
pub struct Query {
    pub origin: Origin,
    pub expression: String,
}

/// The part of a file that contains a query, with its name.
#[derive(Clone)]
pub enum Origin {
    Unnamed,
    Alert(String),
    RecordingRule(String),
    Panel(String),
    Variable,
}

impl Origin {
    /// Returns `None` unless the value is an alert, a recording rule or a panel.
    fn of(value: &Value) -> Option<Self> {
        let text = |key: &str| value.get(key).and_then(Value::as_str).map(str::to_owned);

        if let Some(name) = text("alert") {
            Some(Self::Alert(name))
        } else if let Some(name) = text("record") {
            Some(Self::RecordingRule(name))
        } else {
            text("title").map(Self::Panel)
        }
    }

    /// Returns one line that identifies the origin in a report.
    pub fn title(&self) -> String {
        let title = match self {
            Self::Unnamed => String::new(),
            Self::Alert(name) => format!("alert {name}"),
            Self::RecordingRule(name) => format!("record {name}"),
            Self::Panel(name) => format!("panel {name}"),
            Self::Variable => "variable of the dashboard".to_owned(),
        };
        title.replace('\n', " ")
    }
}

/// Returns the queries in the text of a JSON or YAML file.
pub fn queries_of_file(text: &str) -> Result<Vec<Query>> {
    let mut queries = Vec::new();
    find_queries(&parse(text)?, &Origin::Unnamed, &mut queries)?;
    Ok(queries)
}

/// Parses JSON, or else YAML, whose documents become the elements of an array.
fn parse(text: &str) -> Result<Value> {
    if let Ok(json) = serde_json::from_str(text) {
        return Ok(json);
    }

    let documents = serde_saphyr::from_multiple_with_options(text, yaml_options())?;
    Ok(Value::Array(documents))
}

/// Collects the queries in a value. `enclosing` is their origin, unless the value has its own.
fn find_queries(value: &Value, enclosing: &Origin, queries: &mut Vec<Query>) -> Result<()> {
    match value {
        Value::Array(elements) => {
            for element in elements {
                find_queries(element, enclosing, queries)?;
            }
        }
        Value::Object(fields) => {
            let own_origin = Origin::of(value);
            let origin = own_origin.as_ref().unwrap_or(enclosing);

            for (key, field) in fields {
                match field {
                    Value::String(text) => find_queries_in_string(key, text, origin, queries)?,
                    nested => find_queries(nested, origin, queries)?,
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Collects the queries in a field whose value is the string `text`.
fn find_queries_in_string(
    key: &str,
    text: &str,
    origin: &Origin,
    queries: &mut Vec<Query>,
) -> Result<()> {
    // A key can be a path with dots, of which only the last part counts.
    let field_name = key.rsplit('.').next().unwrap_or(key);

    if field_name == "expr" {
        queries.push(Query {
            origin: origin.clone(),
            expression: text.to_owned(),
        });
    } else if field_name == "query" {
        // This defines a variable of a dashboard. Without data, the panels that use it are empty.
        if let Some(expression) = variable_expression(text) {
            queries.push(Query {
                origin: Origin::Variable,
                expression: expression.to_owned(),
            });
        }
    } else if text.contains("expr:") || text.contains("\"expr\"") {
        // The string is a whole YAML or JSON file, as in a ConfigMap.
        let contents = parse(text).map_err(|error| anyhow!("{key}: {error}"))?;
        find_queries(&contents, origin, queries)?;
    }
    Ok(())
}

/// Returns the PromQL in the definition of a Grafana variable, which is
/// `label_values(expression, label)` or `query_result(expression)`.
fn variable_expression(definition: &str) -> Option<&str> {
    match definition.strip_prefix("label_values(") {
        Some(arguments) => {
            let (expression, _label) = arguments.rsplit_once(',')?;
            Some(expression)
        }
        // The parentheses remain, which is still a valid expression.
        None => definition.strip_prefix("query_result"),
    }
}
