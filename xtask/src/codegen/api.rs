//! The part of the protobuf files that the JSON gateway serves.

use std::collections::BTreeMap;

use protox::prost_reflect::{
    DescriptorPool, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};

/// Starts a `.proto` comment line that gives a gRPC method an HTTP path.
const PATH_PREFIX: &str = "POST ";

/// A gRPC method with its HTTP paths.
pub(super) struct Route {
    pub(super) method: MethodDescriptor,
    pub(super) paths: Vec<String>,
    pub(super) summary: String,
}

/// All gRPC methods that have an HTTP path, grouped by `.proto` file.
pub(super) fn gateway_routes(pool: &DescriptorPool) -> Vec<Route> {
    let mut routes = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            let text = leading_comment(&method.parent_file(), method.path());
            let mut parts = text.split(PATH_PREFIX).map(|part| part.trim().to_owned());
            let summary = parts.next().unwrap_or_default();
            let paths: Vec<String> = parts.collect();
            if !paths.is_empty() {
                routes.push(Route {
                    method,
                    paths,
                    summary,
                });
            }
        }
    }
    routes
}

/// All messages that occur in the requests and responses of `routes`, sorted by name.
pub(super) fn messages_used_by(routes: &[Route]) -> Vec<MessageDescriptor> {
    let ends = |route: &Route| [route.method.input(), route.method.output()];
    let mut pending: Vec<_> = routes.iter().flat_map(ends).collect();
    let mut found = BTreeMap::new();
    while let Some(message) = pending.pop() {
        if found
            .insert(message.full_name().to_owned(), message.clone())
            .is_none()
        {
            for field in message.fields() {
                if let Kind::Message(inner) = field.kind() {
                    pending.push(inner);
                }
            }
        }
    }
    found.into_values().collect()
}

/// The comment above the item at `path`, in one line.
pub(super) fn leading_comment(file: &FileDescriptor, path: &[i32]) -> String {
    let info = &file.file_descriptor_proto().source_code_info;
    let mut locations = info.iter().flat_map(|info| &info.location);
    let location = locations.find(|location| location.path == path);
    let text = location.map_or("", |location| location.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
