//! Compares `docs/console-api.json` with the route table, or writes that file.

use std::fs;

use serde_json::Value;

use super::routes;
use crate::router::openapi::document;

#[test]
fn the_file_matches_the_routes() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/console-api.json"
    );
    if std::env::var_os("OTTLA_WRITE_DOCS").is_some() {
        fs::write(path, format!("{:#}\n", document(routes()))).unwrap();
    }

    let found: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert!(
        found == document(routes()),
        "docs/console-api.json is out of date: OTTLA_WRITE_DOCS=1 cargo test --lib openapi"
    );
}

/// `schemars` numbers types with the same name in the order of the routes, so a new route could
/// change their meaning.
#[test]
fn schema_names_are_unique() {
    for name in document(routes())["components"]["schemas"]
        .as_object()
        .unwrap()
        .keys()
    {
        assert!(
            !name.ends_with(char::is_numeric),
            "{name} needs `schemars(rename)` or `schemars(inline)`"
        );
    }
}
