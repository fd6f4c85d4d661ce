//! JSON files with a list of partitions or topics: `{"version": 1, "partitions": [...]}`.

use std::fs;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Stop, bail};

/// Reads the list in the given field.
pub fn read<T: DeserializeOwned>(path: &str, field: &str) -> Result<Vec<T>, Stop> {
    let failed = |why: &dyn std::fmt::Display| Stop::failed(format!("{path}: {why}"));
    let text = fs::read_to_string(path).map_err(|error| failed(&error))?;
    let mut file: Value = serde_json::from_str(&text).map_err(|error| failed(&error))?;

    // The version is optional.
    if let Some(version) = file.get("version")
        && version.as_i64() != Some(1)
    {
        bail!("{path}: version {version} is not supported; expected 1");
    }

    let Some(list) = file.get_mut(field).map(Value::take) else {
        bail!("{path}: missing field {field}");
    };
    serde_json::from_value(list).map_err(|error| failed(&format!("{field}: {error}")))
}
