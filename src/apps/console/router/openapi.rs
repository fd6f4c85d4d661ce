//! Generates `docs/console-api.json` from the route table and the Rust types. `just types` checks
//! the front end against that file.

use axum::http::Method;
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};

use super::Route;
use crate::error::ErrorBody;

/// Describes each `i64` as a string, as `crate::json` writes it.
fn quote_longs(mut schema: Schema) -> Value {
    let mut quote = RecursiveTransform(|schema: &mut Schema| {
        if schema.get("format").is_some_and(|format| format == "int64") {
            let is_optional = schema.get("type").is_some_and(Value::is_array);
            let quoted = if is_optional {
                json!(["string", "null"])
            } else {
                json!("string")
            };
            schema.insert("type".to_owned(), quoted);
            // A default would still be a number, which contradicts the new type.
            schema.remove("default");
        }
    });

    quote.transform(&mut schema);
    schema.to_value()
}

/// Converts the properties of an input schema to the parameters of a GET operation.
fn query_parameters(input: &Value) -> Value {
    let properties = input["properties"].as_object().into_iter().flatten();
    properties
        .map(|(name, schema)| {
            let is_required = input["required"]
                .as_array()
                .is_some_and(|names| names.contains(&json!(name)));
            json!({"name": name, "in": "query", "required": is_required, "schema": schema})
        })
        .collect()
}

/// Describes one route. `x-authorization` lists its checks, and is empty if it needs no login.
fn operation(route: &Route, outputs: &mut SchemaGenerator) -> Value {
    let mut operation = json!({
        "summary": route.summary,
        "x-authorization": route.checks,
        "responses": {"default": {"$ref": "#/components/responses/Error"}},
    });

    let output = quote_longs((route.schemas.output)(outputs));
    // The output type `()`, whose schema is `null`, marks a route that responds with a redirect.
    if output["type"] == "null" {
        operation["responses"]["3XX"] = json!({"description": "Redirect"});
    } else {
        let content = json!({(route.content_type): {"schema": output}});
        operation["responses"]["200"] = json!({"description": "Success", "content": content});
    }

    // Few routes share an input type, so these schemas are inline.
    let inputs = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    let input = quote_longs((route.schemas.input)(&mut inputs.into_generator()));
    if route.method == Method::POST {
        operation["requestBody"] =
            json!({"required": true, "content": {"application/json": {"schema": input}}});
    } else {
        operation["parameters"] = query_parameters(&input);
    }

    operation
}

/// Returns the OpenAPI document that describes these routes.
pub fn document(routes: Vec<Route>) -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut outputs = settings.into_generator();

    let mut paths = json!({});
    for route in routes {
        let path = format!("/{}", route.path);
        let method = route.method.as_str().to_lowercase();
        paths[path][method] = operation(&route, &mut outputs);
    }

    let error = outputs.subschema_for::<ErrorBody<'_>>();
    let error_content = json!({"application/json": {"schema": error}});
    let mut schemas = json!({});
    for (name, schema) in outputs.take_definitions(false) {
        schemas[name] = quote_longs(schema.try_into().unwrap());
    }

    json!({
        "openapi": "3.1.0",
        "info": {"title": "Ottla console", "version": "1"},
        "servers": [{"url": "api/v1"}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Error": {"description": "Error", "content": error_content}},
        },
    })
}
