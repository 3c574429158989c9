//! `snapshot restore`: creates the data directory for a member of a new cluster from a snapshot.
//!
//! Source: v3.7.1 `etcdutl/etcdutl/snapshot_command.go`, `etcdutl/snapshot/v3_snapshot.go`.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::Read as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use kvorum_cli::{Failure, Line, input};
use kvorum_member::backend::import::{Changes, ImportError};
use kvorum_member::cluster::Member;
use kvorum_member::cluster::identity::{cluster_id, initial_member_id};
use kvorum_member::official::{self, Founding, Site};
use kvorum_storage::bolt::{Reader, Source};
use kvorum_storage::vfs::{DIRECTORY_MODE, OsVfs};
use sha2::{Digest as _, Sha256};

use crate::files;
use crate::log::{self, Value};
use crate::members::{self, Members};

const PLACE: &str = "restore.rs";
/// Size of a snapshot's trailing checksum.
const SHA256_BYTES: u64 = 32;
/// Database sizes are multiples of this, so the length shows whether a checksum is appended.
const SECTOR_BYTES: u64 = 512;
const READ_BYTES: usize = 1 << 20;

pub(super) fn run(line: &Line) -> Result<(), Failure> {
    let [path] = line.arguments.as_slice() else {
        let text = "snapshot restore requires exactly one argument";
        return Err(Failure::arguments(text));
    };
    let bump = line.uint("bump-revision");
    if (bump > 0) != line.flag("mark-compacted") {
        let text = "--mark-compacted required if --revision-bump > 0";
        return Err(Failure::arguments(text));
    }
    let name = line.text("name");
    let own_urls =
        members::urls(&line.text("initial-advertise-peer-urls")).map_err(Failure::error)?;
    let cluster = members::parse(&line.text("initial-cluster")).map_err(Failure::error)?;
    members::check(&name, &cluster, &own_urls).map_err(Failure::error)?;
    let founding = founding(&name, &cluster, &line.text("initial-cluster-token"), bump)?;

    let mut data = line.path("data-dir");
    if data.as_os_str().is_empty() {
        data = format!("{name}.etcd").into();
    }
    let mut log = line.path("wal-dir");
    let has_wal_dir = !log.as_os_str().is_empty();
    if !has_wal_dir {
        log = data.join("member").join("wal");
    }
    let (data, path) = (data.as_path(), input::path(path));
    let vfs = OsVfs::default();
    if !official::is_free(&vfs, data).unwrap_or(false) {
        let text = format!(
            "data-dir \"{}\" not empty or could not be read",
            input::shown_path(data)
        );
        return Err(Failure::error(text));
    }
    if has_wal_dir && log.exists() {
        let text = format!("wal-dir \"{}\" exists", input::shown_path(&log));
        return Err(Failure::error(text));
    }
    say("restoring snapshot", path, &log, data, line);
    check_sum(path, line.flag("skip-hash-check"))?;
    let reader = files::open(path)?;
    make_directory(data)?;
    // A bare file name has no parent directory to sync.
    let wal_path = Path::new(".").join(&log);
    let site = Site {
        data,
        log: has_wal_dir.then_some(wal_path.as_path()),
    };
    if let Some(parent) = site.log.and_then(Path::parent) {
        make_directory(parent)?;
    }
    let message = "Trimming membership information from the backend...";
    log::info(PLACE, message, &[]);
    if founding.bump_revision > 0 {
        let newest = newest_revision(&reader).map_err(|error| files::in_file(path, &error))?;
        say_bumped(newest, founding.bump_revision);
    }
    official::found(&vfs, path, reader, &founding, site).map_err(|error| files::chain(&error))?;
    say_members(&founding.members);
    say("restored snapshot", path, &log, data, line);
    Ok(())
}

fn say(message: &str, path: &Path, log: &Path, data: &Path, line: &Line) {
    let shown = |path: &Path| path.display().to_string();
    let (path, log, state) = (shown(path), shown(log), shown(&data.join("member/snap")));
    let data = shown(data);
    let fields = [
        ("path", Value::Text(&path)),
        ("wal-dir", Value::Text(&log)),
        ("data-dir", Value::Text(&data)),
        ("snap-dir", Value::Text(&state)),
        (
            "initial-memory-map-size",
            Value::Number(line.uint("initial-memory-map-size")),
        ),
    ];
    log::info(PLACE, message, &fields);
}

/// Store revision of the last change; 0 without one.
fn newest_revision<S: Source>(file: &Reader<S>) -> Result<i64, ImportError> {
    let mut changes = Changes::new(file)?;
    let mut newest = 0;
    while let Some(change) = changes.next()? {
        newest = change.revision.main;
    }
    Ok(newest)
}

fn say_bumped(newest: i64, bump: i64) {
    let raised = newest.saturating_add(bump);
    let fields = [
        ("latest-revision", Value::Signed(newest)),
        ("bump-amount", Value::Signed(bump)),
        ("new-latest-revision", Value::Signed(raised)),
    ];
    log::info(PLACE, "bumping latest revision", &fields);
    let fields = [("revision", Value::Signed(raised))];
    log::info(PLACE, "marking revision compacted", &fields);
}

/// Scripts wait for these lines.
fn say_members(members: &[Member]) {
    let cluster = format!("{:x}", cluster_id(members.iter().map(Member::id)).0);
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by_key(|member| member.id());
    for member in members {
        let id = format!("{:x}", member.id().0);
        let fields = [
            ("cluster-id", Value::Text(&cluster)),
            // There is no local member, because the cluster is not running yet.
            ("local-member-id", Value::Text("0")),
            ("added-peer-id", Value::Text(&id)),
            ("added-peer-peer-urls", Value::Texts(&member.peer_urls)),
            ("added-peer-is-learner", Value::Flag(false)),
        ];
        log::info(PLACE, "added member", &fields);
    }
}

fn founding(name: &str, cluster: &Members, token: &str, bump: u64) -> Result<Founding, Failure> {
    let mut members = BTreeMap::new();
    for (name, urls) in cluster {
        let id = initial_member_id(urls, token);
        let mut member = Member::new(id, urls.clone(), false);
        member.name.clone_from(name);
        if members.insert(name.as_str(), member).is_some() {
            return Err(Failure::error(format!("member {name} is listed twice")));
        }
    }
    let this = members.get(name).map(Member::id);
    let bump = i64::try_from(bump);
    Ok(Founding {
        this: this.ok_or_else(|| Failure::error(members::not_listed(name)))?,
        members: members.into_values().collect(),
        bump_revision: bump.map_err(|_| Failure::error("--bump-revision is too large"))?,
    })
}

fn check_sum(path: &Path, is_skipped: bool) -> Result<(), Failure> {
    let failed = |error| files::disk("read", path, &error);
    let mut file = File::open(path).map_err(|error| files::disk("open", path, &error))?;
    let length = file.metadata().map_err(failed)?.len();
    if length < SHA256_BYTES {
        let text = format!("seek {}: invalid argument", input::shown_path(path));
        return Err(Failure::error(text));
    }
    let has_sum = length % SECTOR_BYTES == SHA256_BYTES;
    if is_skipped {
        return Ok(());
    }
    if !has_sum {
        let text = "snapshot missing hash but --skip-hash-check=false";
        return Err(Failure::error(text));
    }
    let mut left = length - SHA256_BYTES;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    while left > 0 {
        let wanted = usize::try_from(left).map_or(READ_BYTES, |left| left.min(READ_BYTES));
        let count = file.read(&mut buffer[..wanted]).map_err(failed)?;
        if count == 0 {
            return Err(files::in_file(path, &"file was truncated while being read"));
        }
        hash.update(&buffer[..count]);
        left -= count as u64;
    }
    let mut expected = [0; SHA256_BYTES as usize];
    file.read_exact(&mut expected).map_err(failed)?;
    let found = hash.finalize();
    if expected[..] != found[..] {
        let shown = |bytes: &[u8]| {
            let numbers: Vec<String> = bytes.iter().map(u8::to_string).collect();
            numbers.join(" ")
        };
        let (expected, found) = (shown(&expected), shown(&found));
        let text = format!("expected sha256 [{expected}], got [{found}]");
        return Err(Failure::error(text));
    }
    Ok(())
}

fn make_directory(directory: &Path) -> Result<(), Failure> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(directory)
        .map_err(|error| files::disk("mkdir", directory, &error))
}
