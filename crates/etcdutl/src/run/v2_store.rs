//! The commands that read the v2 store of a stopped etcd 3.4 or 3.5: `etcdutl check v2store`, and `etcdctl
//! migrate`, which copies v2 keys into the v3 store.
//!
//! Source: v3.5.37 `etcdutl/etcdutl/check_command.go`; v3.4.23 `etcdctl/ctlv3/command/migrate_command.go`.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, Bytes};
use kvorum_cli::json::ObjectBuilder;
use kvorum_cli::{CommandError, ParsedArgs, go, print_text};
use kvorum_member::backend::import::{BackendMetadata, KeyBucketReader};
use kvorum_member::official;
use kvorum_proto::etcdserverpb::internal_raft_request::Payload;
use kvorum_proto::etcdserverpb::{InternalRaftRequest, Request};
use kvorum_proto::mvccpb::KeyValue;
use kvorum_proto::raftpb::{Entry, EntryType};
use kvorum_storage::bolt::{Patch, schema};
use kvorum_storage::vfs::OsVfs;
use kvorum_storage::wal::{self, RecoveredRaftState};
use kvorum_v2_store::{LegacyStore, NANOS_PER_SECOND, V2Node, V2Tree, format_time, path};
use prost::Message as _;

use crate::commands::default_global_flags;
use crate::files;

/// A v2 node with the path that clients see.
type NamedNode = (Bytes, V2Node);

/// Fails if the newest Raft snapshot or the log after it has v2 data, which etcd 3.6 refuses.
pub(super) fn run_check_v2store(line: &ParsedArgs) -> Result<(), CommandError> {
    let mut log = read_etcd_log(line)?;
    let entries = std::mem::take(&mut log.entries);
    let in_store = rebuild_v2_store(line, &log)?.has_data();
    let text = match (in_store, entries.iter().any(is_v2_client_request)) {
        (true, true) => "detected custom v2 content in both v2store and WAL records",
        (true, false) => "detected custom content in v2store",
        (false, true) => "detected custom v2 content in WAL records",
        (false, false) => {
            print_text("No custom content found in both v2store and WAL records.\n");
            return Ok(());
        }
    };
    Err(CommandError::error(text))
}

/// Runs `migrate` of etcdctl 3.4, with its flags `--data-dir`, `--wal-dir`, `--no-ttl` and `--transformer`.
///
/// # Errors
/// The directory is unreadable, in use or has v3 keys already, or the transformer fails. Nothing is changed.
pub fn run_migrate_v2_keys(line: &ParsedArgs) -> Result<(), CommandError> {
    require_etcd_directory(line)?;
    let database = files::etcd_database_path(&line.path_flag("data-dir"));
    let (file, _lock) = files::open_locked_database(&database, &default_global_flags())?;
    let changes = KeyBucketReader::new(&file, "Reading the keys");
    let has_changes = changes.and_then(|mut it| Ok(it.next()?.is_some()));
    if has_changes.map_err(|error| files::file_error(&database, &error))? {
        // v2 indexes become revisions, so the migrated keys would overwrite changes with the same number.
        let text = "cannot migrate v2 keys: the v3 store is not empty";
        return Err(files::file_error(&database, &text));
    }
    let store = rebuild_v2_store(line, &read_etcd_log(line)?)?;
    let mut nodes = visible_nodes(store.pairs());
    nodes.retain(|(_, node)| node.expiry == 0 || !line.bool_flag("no-ttl"));
    let transformer = line.path_flag("transformer");
    let pairs = if transformer.as_os_str().is_empty() {
        print_text("using default transformer\n");
        nodes.into_iter().filter_map(file_to_pair).collect()
    } else {
        run_transformer(&transformer, &nodes).map_err(|cause| {
            print_text("failed to transform keys\n");
            files::file_error(&transformer, &cause)
        })?
    };
    files::replace_with_patched_copy(&database, &file, &patch_with_pairs(pairs))?;
    print_text("finished transforming keys\n");
    Ok(())
}

fn require_etcd_directory(line: &ParsedArgs) -> Result<(), CommandError> {
    let directory = line.path_flag("data-dir");
    if files::is_kvorum_data_dir(&directory) {
        let text = "this command reads only etcd's data directories, not Kvorum's; start the member with \
                    --enable-v2 and read its v2 keys with `ETCDCTL_API=2 etcdctl ls -r`";
        return Err(files::file_error(&directory, &text));
    }
    Ok(())
}

fn read_etcd_log(line: &ParsedArgs) -> Result<RecoveredRaftState, CommandError> {
    require_etcd_directory(line)?;
    let member = line.path_flag("data-dir").join("member");
    let directory = files::wal_directory(line, "wal-dir", &member);
    wal::read(&OsVfs::default(), &directory).map_err(files::error_with_causes)
}

fn rebuild_v2_store(
    line: &ParsedArgs,
    log: &RecoveredRaftState,
) -> Result<Arc<LegacyStore>, CommandError> {
    let data = line.path_flag("data-dir");
    let database = files::etcd_database_path(&data);
    let metadata = BackendMetadata::read(&files::open_database(&database)?)
        .map_err(|error| files::file_error(&database, &error))?;
    official::read_v2_store(&OsVfs::default(), &data.join("member/snap"), log, &metadata)
        .map_err(files::error_with_causes)
}

/// Whether an entry is a v2 request other than those with which members publish themselves and the version.
fn is_v2_client_request(entry: &Entry) -> bool {
    if entry.r#type() != EntryType::EntryNormal {
        return false;
    }
    let request = match InternalRaftRequest::decode(entry.data()).map(|request| request.payload) {
        Ok(Some(Payload::V2(request))) => Some(request),
        Ok(_) => None,
        Err(_) => Request::decode(entry.data()).ok(),
    };
    request.is_some_and(|request| request.method != "PUT" || !request.path.starts_with("/0/"))
}

/// Lists the nodes as a recursive, sorted read of `/` does, which skips names that begin with `_`.
fn visible_nodes(tree: &impl V2Tree) -> Vec<NamedNode> {
    let root = tree.node(path::KEYS).unwrap_or_default();
    let mut pending = vec![(path::KEYS.to_vec(), root)];
    let mut nodes = Vec::new();
    while let Some((path, node)) = pending.pop() {
        if node.is_directory {
            let children: Vec<_> = tree.children(&path).collect();
            let visible = children
                .into_iter()
                .filter(|(name, _)| !name.starts_with(b"_"));
            pending.extend(
                visible
                    .rev()
                    .map(|(name, child)| (path::join(&path, &name), child)),
            );
        }
        let key = match path::to_client_path(&path) {
            b"" => Bytes::from_static(b"/"),
            key => Bytes::copy_from_slice(key),
        };
        nodes.push((key, node));
    }
    nodes
}

fn file_to_pair((key, node): NamedNode) -> Option<KeyValue> {
    (!node.is_directory).then(|| KeyValue {
        key,
        value: node.value.unwrap_or_default(),
        create_revision: node.created.cast_signed(),
        mod_revision: node.modified.cast_signed(),
        version: 1,
        lease: 0,
    })
}

/// Stores each pair at its revision. A transformer may give several pairs the same one.
fn patch_with_pairs(pairs: Vec<KeyValue>) -> Patch {
    let mut patch = Patch::new();
    let mut changes_by_revision = BTreeMap::<i64, i64>::new();
    for pair in pairs {
        let earlier_changes = changes_by_revision.entry(pair.mod_revision).or_default();
        let revision = schema::RevisionKey {
            main: pair.mod_revision,
            sub: *earlier_changes,
            tombstone: false,
        };
        *earlier_changes += 1;
        patch.put(schema::KEY, &revision.encode(), &pair.encode_to_vec());
    }
    patch
}

/// Pipes the nodes as JSON objects through `program`, which answers with length-prefixed key-value messages.
fn run_transformer(program: &Path, nodes: &[NamedNode]) -> Result<Vec<KeyValue>, String> {
    let os_error = |error| go::format_os_error(&error);
    let mut child = Command::new(program)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(os_error)?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (mut stdin, mut stdout) = pipes.expect("both pipes were requested");
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap_or_default().as_nanos() as i64;
    let json: String = nodes.iter().map(|node| node_to_json(node, now)).collect();
    let mut output = Vec::new();
    let read = std::thread::scope(|scope| {
        // A transformer may stop reading early. Its exit status tells whether that is an error.
        scope.spawn(move || stdin.write_all(json.as_bytes()));
        stdout.read_to_end(&mut output)
    });
    let status = child.wait().map_err(os_error)?;
    read.map_err(os_error)?;
    if !status.success() {
        return Err(format!("the transformer failed ({status})"));
    }
    decode_pairs(output.into()).ok_or_else(|| {
        "the transformer's output is not a sequence of length-prefixed KeyValue messages, each with a \
         key and a positive mod_revision"
            .to_owned()
    })
}

fn decode_pairs(mut output: Bytes) -> Option<Vec<KeyValue>> {
    let mut pairs = Vec::new();
    while !output.is_empty() {
        let length = usize::try_from(output.try_get_u64_le().ok()?).ok()?;
        let message = (length <= output.len()).then(|| output.split_to(length))?;
        let pair = KeyValue::decode(message).ok();
        pairs.push(pair.filter(|pair| !pair.key.is_empty() && pair.mod_revision > 0)?);
    }
    Some(pairs)
}

/// `now` is in nanoseconds since the epoch.
fn node_to_json((key, node): &NamedNode, now: i64) -> String {
    let text = |bytes: &[u8]| go::json_string(&String::from_utf8_lossy(bytes));
    let value = text(node.value.as_deref().unwrap_or_default());
    let mut json = ObjectBuilder::new()
        .raw_field("key", text(key))
        .raw_field_unless(node.is_directory, "value", value)
        .bool_field("dir", node.is_directory);
    if node.expiry != 0 {
        let ttl_seconds = (node.expiry - now - 1).div_euclid(NANOS_PER_SECOND) + 1;
        json = json
            .string_field("expiration", &format_time(node.expiry))
            .number_field("ttl", ttl_seconds);
    }
    json.number_field("modifiedIndex", node.modified)
        .number_field("createdIndex", node.created)
        .finish()
}
