//! The `yaml` output format: one document per value. A Kubernetes object looks as it does in `kubectl`.

use kvorum_cli::{print_stderr, print_text};
use kvorum_client::EventType;
use kvorum_kubernetes::{DecodeError, Field, Stored, Value, decode, write_yaml};
use kvorum_proto::etcdserverpb::WatchResponse;
use kvorum_proto::mvccpb::{Event, KeyValue};

use super::columns::escape;

pub(crate) const SEPARATOR: &str = "---\n";

/// Appends the document of a pair. Any value that is not an object appears whole, with its key.
pub(crate) fn write_pair(
    output: &mut String,
    pair: &KeyValue,
    stored: &Result<Stored<'_>, DecodeError>,
) {
    let remark = match stored {
        Ok(Stored::Object(object)) => return write_yaml(output, object.tree()),
        Ok(Stored::Other) => None,
        Ok(Stored::Encrypted(encryption)) => {
            let provider = ("provider".into(), encryption.provider.into());
            let key_name = ("keyName".into(), encryption.key_name.into());
            Some(("encrypted".into(), Value::map(vec![provider, key_name])))
        }
        Err(error) => {
            print_stderr(&format!("Cannot decode {}: {error}", escape(&pair.key)));
            Some(("error".into(), error.to_string().into()))
        }
    };
    let value = ("value".into(), Value::text_or_binary(&pair.value));
    write_with_key(output, pair, remark.into_iter().chain([value]));
}

/// Appends a document with the key of a pair, and other `fields`.
pub(crate) fn write_with_key<'a>(
    output: &mut String,
    pair: &'a KeyValue,
    fields: impl IntoIterator<Item = Field<'a>>,
) {
    let key = ("key".into(), Value::text_or_binary(&pair.key));
    write_yaml(
        output,
        &Value::map(fields.into_iter().chain([key]).collect()),
    );
}

/// Every document begins with the separator, because the watches of the interactive mode take turns.
pub(crate) fn print_watch_response(response: &WatchResponse) {
    let mut output = String::new();
    if response.events.is_empty() {
        let revision = response.header.map_or(0, |header| header.revision);
        output += &format!("# progress notify: {revision}\n");
    }
    for event in &response.events {
        write_event(&mut output, event);
    }
    print_text(&output);
}

fn write_event(output: &mut String, event: &Event) {
    if let Some(previous) = &event.prev_kv {
        output.extend([SEPARATOR, "# previous value\n"]);
        write_pair(
            output,
            previous,
            &decode(&previous.value, previous.mod_revision),
        );
    }
    let Some(pair) = &event.kv else { return };
    output.push_str(SEPARATOR);
    match event.r#type() {
        EventType::Put => write_pair(output, pair, &decode(&pair.value, pair.mod_revision)),
        EventType::Delete => {
            let deleted = ("deleted".into(), Value::Bool(true));
            let revision = ("revision".into(), Value::Int(pair.mod_revision));
            write_with_key(output, pair, [deleted, revision]);
        }
    }
}
