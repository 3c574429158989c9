//! Writes the OpenAPI 2.0 files of the gateway, one for each protobuf file with services.
//!
//! Files, operations and definitions are named as grpc-gateway names them, so that generated clients look like those
//! made for etcd.

use anyhow::{Result, bail};
use protox::prost_reflect::{FieldDescriptor, Kind};
use serde_json::{Value, json};

use super::api::{self, Route};

/// Returns the file name and content of each OpenAPI document.
pub(super) fn openapi_documents(routes: &[Route]) -> Result<Vec<(String, Value)>> {
    let file = |route: &Route| route.method.parent_file();
    let groups = routes.chunk_by(|a, b| file(a) == file(b));
    groups
        .map(|routes| {
            let name = file(&routes[0]).name().replace(".proto", "");
            Ok((
                format!("{name}.swagger.json"),
                openapi_document(&name, routes)?,
            ))
        })
        .collect()
}

fn openapi_document(name: &str, routes: &[Route]) -> Result<Value> {
    let mut paths = json!({});
    for route in routes {
        for (index, path) in route.paths.iter().enumerate() {
            paths[path] = json!({ "post": openapi_operation(route, index) });
        }
    }
    Ok(json!({
        "swagger": "2.0",
        "info": { "title": format!("Kvorum: {name}"), "version": "3" },
        "consumes": ["application/json"],
        "produces": ["application/json"],
        "securityDefinitions": {
            "ApiKey": {
                "type": "apiKey",
                "in": "header",
                "name": "Authorization",
                "description": "A token from /v3/auth/authenticate, if authentication is on.",
            },
        },
        "security": [{ "ApiKey": [] }, {}],
        "paths": paths,
        "definitions": schema_definitions(routes)?,
    }))
}

/// The OpenAPI operation for the route's path number `index`.
fn openapi_operation(route: &Route, index: usize) -> Value {
    let (method, service) = (&route.method, route.method.parent_service().name());
    let mut id = format!("{service}_{}", method.name());
    if index > 0 {
        id += &(index + 1).to_string();
    }
    let (result, error) = (
        schema_reference(method.output().full_name()),
        schema_reference("rpc.Status"),
    );
    let responses = if method.is_server_streaming() {
        let line = json!({ "type": "object", "properties": { "result": result, "error": error } });
        // OpenAPI 2 cannot choose between two schemas, so `error` has no type.
        let failure = json!({
            "type": "object",
            "required": ["error"],
            "properties": {
                "code": { "type": "integer", "format": "int32" },
                "error": { "description": "The text, beside code and message, if the request was refused. Otherwise an rpcStatus." },
                "message": { "type": "string" },
            },
        });
        json!({
            "200": { "description": "One object per line. An error ends the stream.", "schema": line },
            "default": { "description": "An error before the first result.", "schema": failure },
        })
    } else {
        json!({
            "200": { "description": "Success.", "schema": result },
            "default": { "description": "An error.", "schema": error },
        })
    };
    let request = schema_reference(method.input().full_name());
    json!({
        "operationId": id,
        "summary": route.summary,
        "tags": [service],
        "parameters": [{ "name": "body", "in": "body", "required": true, "schema": request }],
        "responses": responses,
    })
}

fn schema_definitions(routes: &[Route]) -> Result<Value> {
    let mut definitions = json!({
        "rpcStatus": {
            "type": "object",
            "required": ["code", "message"],
            "properties": {
                "code": { "type": "integer", "format": "int32", "description": "gRPC status code." },
                "error": { "type": "string", "description": "The same text as message. Absent within a stream." },
                "message": { "type": "string" },
            },
        },
    });
    for message in api::messages_used_by(routes) {
        let file = message.parent_file();
        let mut properties = json!({});
        for field in message.fields() {
            properties[field.name()] = with_description(
                field_schema(&field)?,
                api::leading_comment(&file, field.path()),
            );
            if let Kind::Enum(inner) = field.kind() {
                let names: Vec<_> = inner
                    .values()
                    .map(|value| value.name().to_owned())
                    .collect();
                definitions[definition_name(inner.full_name())] =
                    json!({ "type": "string", "enum": names, "default": names[0] });
            }
        }
        let schema = json!({ "type": "object", "properties": properties });
        definitions[definition_name(message.full_name())] =
            with_description(schema, api::leading_comment(&file, message.path()));
    }
    Ok(definitions)
}

fn field_schema(field: &FieldDescriptor) -> Result<Value> {
    let schema = match field.kind() {
        Kind::Bool => json!({ "type": "boolean" }),
        Kind::Int64 => json!({ "type": "string", "format": "int64" }),
        Kind::Uint64 => json!({ "type": "string", "format": "uint64" }),
        Kind::Uint32 => json!({ "type": "integer", "format": "int64" }),
        Kind::String => json!({ "type": "string" }),
        Kind::Bytes => json!({ "type": "string", "format": "byte" }),
        Kind::Enum(inner) => schema_reference(inner.full_name()),
        Kind::Message(inner) => schema_reference(inner.full_name()),
        other => bail!(
            "protobuf field {}: no OpenAPI type for {other:?}",
            field.full_name()
        ),
    };
    Ok(if field.is_list() {
        json!({ "type": "array", "items": schema })
    } else {
        schema
    })
}

fn with_description(mut schema: Value, description: String) -> Value {
    // An OpenAPI `$ref` may not have sibling fields.
    if !description.is_empty() && schema.get("$ref").is_none() {
        schema["description"] = description.into();
    }
    schema
}

fn schema_reference(full_name: &str) -> Value {
    json!({ "$ref": format!("#/definitions/{}", definition_name(full_name)) })
}

/// The OpenAPI name of a protobuf type, from the last two parts of its name: `etcdserverpbPutRequest`,
/// `RangeRequestSortOrder`.
fn definition_name(full_name: &str) -> String {
    let parts: Vec<&str> = full_name.split('.').collect();
    parts[parts.len().saturating_sub(2)..].concat()
}
