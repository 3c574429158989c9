//! Checks responses against the OpenAPI files, more strictly than OpenAPI does: every field must be described.

use serde_json::Value;

use crate::gateway::client::GatewayClient;

pub(crate) struct OpenApiDocuments([Value; 3]);

impl OpenApiDocuments {
    pub(crate) fn fetch(client: &GatewayClient) -> Self {
        Self(["rpc", "v3lock", "v3election"].map(|name| {
            let response =
                client.request("GET", &format!("/v3/openapi/{name}.swagger.json"), &[], "");
            assert_eq!(response.header("content-type"), Some("application/json"));
            serde_json::from_slice(&response.chunks.collect::<Vec<_>>().concat()).expect("JSON")
        }))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &String> {
        self.0
            .iter()
            .flat_map(|file| file["paths"].as_object().expect("paths").keys())
    }

    /// Checks `value` against the success schema of `path`. Unknown paths accept anything.
    pub(crate) fn is_valid_response(&self, path: &str, value: &Value) -> bool {
        self.0.iter().all(|file| {
            let operation = file["paths"].get(path);
            operation.is_none_or(|it| {
                matches_schema(file, &it["post"]["responses"]["200"]["schema"], value)
            })
        })
    }
}

fn matches_schema(file: &Value, schema: &Value, value: &Value) -> bool {
    if let Some(reference) = schema["$ref"].as_str() {
        return matches_schema(
            file,
            file.pointer(&reference[1..]).expect("a definition"),
            value,
        );
    }
    match (schema["type"].as_str(), value) {
        (Some("object"), Value::Object(fields)) => fields
            .iter()
            .all(|(name, field)| matches_schema(file, &schema["properties"][name], field)),
        (Some("array"), Value::Array(items)) => items
            .iter()
            .all(|item| matches_schema(file, &schema["items"], item)),
        (Some("string"), Value::String(_)) => schema["enum"]
            .as_array()
            .is_none_or(|names| names.contains(value)),
        (Some("integer"), Value::Number(_)) | (Some("boolean"), Value::Bool(_)) => true,
        _ => false,
    }
}
