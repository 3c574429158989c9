//! One test case: a data directory, its mutations and the start flags.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_e2e::cluster::TestCluster;
use kvorum_e2e::folder::copy_recursively;
use kvorum_e2e::peers::ServerUnderTest::Kvorum;
use kvorum_e2e::process::run_to_completion;
use kvorum_e2e::rng::TestRng;

use super::templates::{
    SOURCES, Template, Templates, USED_RESTORE, configure, list_flag, new_cluster,
};
use crate::preflight::report::TIMEOUT;

const TEMPLATES: &[Template] = &[
    Template::Empty,
    Template::Founding,
    Template::Single,
    Template::OfThree,
    Template::OfThree,
    Template::Etcd,
    Template::RestoredBySetting,
    Template::RestoredByUs(1),
    Template::RestoredByUs(3),
    Template::RestoredByEtcd(1),
    Template::RestoredByEtcd(3),
];

/// Paths are relative to `member`.
#[derive(Clone, Copy, Debug)]
enum Mutation {
    Remove(&'static [&'static str]),
    /// Flips a byte in the largest file of this folder whose name has this part.
    Damage(&'static str, &'static str),
    /// Replaces `snap` and `wal`.
    Swap(Template),
    Write(&'static str, &'static str),
}

#[rustfmt::skip]
const MUTATIONS: &[Mutation] = &[
    Mutation::Remove(&["wal"]),
    Mutation::Remove(&["state"]),
    Mutation::Remove(&["snap", "wal"]),
    Mutation::Remove(&["snap", "wal", "state"]),
    Mutation::Damage("wal", ".wal"),
    Mutation::Damage("state", "manifest"),
    Mutation::Damage("state", ".seg"),
    Mutation::Swap(Template::RestoredByEtcd(1)),
    Mutation::Swap(Template::RestoredByEtcd(3)),
    Mutation::Swap(Template::RestoredByUs(1)),
    Mutation::Swap(Template::RestoredByUs(3)),
    Mutation::Write("snap/db", "This file is not a database, and a copy of it is not a backup.\n"),
    Mutation::Write("state/is-a-copy", ""),
    Mutation::Write("state/removed", ""),
    Mutation::Write("forced", ""),
    Mutation::Write("state/damaged", ""),
    Mutation::Write("state/diverged-7", ""),
    Mutation::Write("state/format", "kvorum-state 99\n"),
    Mutation::Write("state.repair/format", "kvorum-state 1\n"),
    Mutation::Write("replaced-1f/history", ""),
    Mutation::Write("admission", r#"{"cluster":1,"members":[],"stage":{"stopped":{"reason":"its log is too short"}}}"#),
    Mutation::Write("admission", r#"{"cluster":1,"members":[],"stage":{"accepted":{"votes":true,"archive":31}}}"#),
    Mutation::Write("admission", r#"{"cluster":1,"members":[],"stage":{"entered":{"votes":true}}}"#),
    Mutation::Write("admission", r#"{"cluster":1,"mem"#),
    Mutation::Write("restores", r#"{"format":"kvorum-restores 1","finished":[{"id":1,"aliases":[1]}]}"#),
    Mutation::Write("restores", r#"{"format":"kvorum-restores 1","finished":[],"pending":{"id":1,"proposal":
        {"cluster":1,"checksum":"00","snapshot_revision":1,"revision_min":2,"nonce":3}}}"#),
    Mutation::Write("restores", r#"{"format":"kvorum-restores 1","finished":[],"pending":{"id":1,"proposal":
        {"cluster":1,"checksum":"00","snapshot_revision":1,"revision_min":2,"nonce":3},
        "progress":[{"revision":2,"founders":{"n0":3}},"agreed"]}}"#),
    Mutation::Write("restores", r#"{"format":"kvorum-restores 99","finished":[]}"#),
    Mutation::Write("restores", r#"{"format":"kvo"#),
];

/// Stands for the token of a plan, if the member gives one.
const VALID_TOKEN: &str = "--kvorum-recover=plan";

const SETTINGS: &[&str] = &[
    "--kvorum-restore=sources/good.db",
    "--kvorum-restore=sources/good.db",
    "--kvorum-restore=sources/empty.db",
    "--kvorum-restore=sources/half.db",
    "--kvorum-restore=sources/good.db --kvorum-restore-until=2020-01-01T00:00:00Z",
    USED_RESTORE,
    VALID_TOKEN,
    VALID_TOKEN,
    "--kvorum-recover=r01234567",
    "--force-new-cluster",
    "--kvorum-join=unix://127.0.0.1:2",
    "--kvorum-replace-lost",
    "--kvorum-replace-lost",
    "--initial-cluster-state=existing",
    "--kvorum-repair=false",
    "--kvorum-db-marker",
];

/// The members in `--initial-cluster`. An empty list stands for no flag, and member 3 never runs.
const LISTS: &[&[usize]] = &[
    &[],
    &[0],
    &[0],
    &[0, 1, 2],
    &[0, 1, 2],
    &[0, 1, 2],
    &[0, 3],
    &[1, 2],
];

#[derive(Debug)]
pub(super) struct Case {
    template: Template,
    mutations: Vec<Mutation>,
    settings: Vec<&'static str>,
    list: &'static [usize],
    /// Whether the two peers of [`Template::OfThree`] run.
    has_peers: bool,
}

impl Case {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = TestRng::new(seed);
        let counts = [0, 1, 1, 2];
        Self {
            template: rng.pick(TEMPLATES),
            mutations: (0..rng.pick(&counts))
                .map(|_| rng.pick(MUTATIONS))
                .collect(),
            settings: (0..rng.pick(&counts)).map(|_| rng.pick(SETTINGS)).collect(),
            list: rng.pick(LISTS),
            has_peers: rng.once_in(3),
        }
    }

    /// Returns a cluster whose member 0 is about to start.
    pub(super) fn prepare(&self, templates: &Templates) -> TestCluster {
        let mut cluster = new_cluster(&[Kvorum; 3]).expect("the templates were built");
        copy_recursively(&templates.sources(), &cluster.folder().join(SOURCES));
        let directory = cluster.data_directory(0);
        if !matches!(self.template, Template::Empty) {
            copy_recursively(&templates.directory(self.template), &directory);
        }
        for mutation in &self.mutations {
            mutation.apply(&directory.join("member"), templates);
        }
        let list = (!self.list.is_empty()).then(|| list_flag(self.list.iter().copied()));
        let mut flags = Vec::from_iter(list);
        for flag in self.settings.iter().flat_map(|it| it.split(' ')) {
            match flag {
                VALID_TOKEN => flags.extend(plan_recovery(&mut cluster)),
                _ => flags.push(flag.to_owned()),
            }
        }
        configure(&mut cluster, 0, &flags);
        if self.has_peers {
            for peer in 1..3 {
                copy_recursively(&templates.peer(peer), &cluster.data_directory(peer));
                configure(&mut cluster, peer, &[list_flag(0..3)]);
                cluster.launch(peer);
            }
            (1..3).for_each(|peer| cluster.wait_ready(peer));
        }
        cluster
    }
}

/// Returns the flag that the plan ends with.
fn plan_recovery(cluster: &mut TestCluster) -> Option<String> {
    configure(cluster, 0, &[VALID_TOKEN]);
    let plan = run_to_completion(&mut cluster.build_launch_command(0), "", TIMEOUT);
    let (_, rest) = plan.stdout.rsplit_once("--kvorum-recover=")?;
    let token = rest
        .split(|it: char| !it.is_ascii_alphanumeric() && it != '-')
        .next()?;
    (plan.code == Some(0)).then(|| format!("--kvorum-recover={token}"))
}

impl Mutation {
    fn apply(self, member: &Path, templates: &Templates) {
        match self {
            Self::Remove(names) => {
                for name in names {
                    let _ = fs::remove_dir_all(member.join(name));
                }
            }
            Self::Damage(folder, part) => {
                if let Some(path) = find_largest_file(&member.join(folder), part) {
                    let mut bytes = fs::read(&path).expect("a readable file");
                    let used = bytes
                        .iter()
                        .rposition(|it| *it != 0)
                        .expect("a file with data");
                    bytes[used / 2] ^= 0x55;
                    fs::write(path, bytes).expect("a writable file");
                }
            }
            Self::Swap(template) => {
                Self::Remove(&["snap", "wal"]).apply(member, templates);
                for name in ["snap", "wal"] {
                    let from = templates.directory(template).join("member").join(name);
                    copy_recursively(&from, &member.join(name));
                }
            }
            Self::Write(name, text) => {
                let path = member.join(name);
                fs::create_dir_all(path.parent().expect("a folder")).expect("a writable folder");
                fs::write(path, text).expect("a writable folder");
            }
        }
    }
}

fn find_largest_file(folder: &Path, part: &str) -> Option<PathBuf> {
    let entries = fs::read_dir(folder).ok()?.flatten();
    let files = entries.filter(|it| it.file_name().to_string_lossy().contains(part));
    let sizes = files.filter_map(|it| Some((it.metadata().ok()?.len(), it.path())));
    Some(sizes.max()?.1)
}
