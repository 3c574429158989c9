//! Mutation testing for the simulator: plants known bugs and checks that it detects them.
//!
//! All bugs are patched into one copy of the pure crates in `target/planted`, which is built once. An environment variable
//! enables at most one bug per run. A bug counts as detected when a checker fails on two seeds; panics do not count.
//! The command fails if a bug goes undetected, a patch no longer applies, or the copy fails with all bugs disabled.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::root;

mod backup_bugs;
mod bugs;
mod condition_bugs;
mod hash_bugs;
mod history_bugs;
mod priority_bugs;
mod raft_bugs;
mod shortage_bugs;
mod stall_bugs;
mod start_bugs;
mod time_bugs;

/// Each planted bug must be detected twice within this many seeds.
const SEEDS_MAX: u64 = 300;
/// Number of seeds that must pass with all bugs disabled.
const BASELINE_SEEDS: u64 = 5;
/// The property that the simulator reports as violated after a panic.
const PANIC: &str = "the simulation must not panic";
/// The simulator and its dependencies.
const CRATES: &[&str] = &[
    "go", "proto", "storage", "mvcc", "v2-store", "member", "backup", "sim",
];
/// Code added to the copied source tree to enable one planted bug through `PLANTED`.
const SWITCH: &str = r#"
/// Whether the given bug is enabled.
#[must_use]
pub fn planted(bug: u32) -> bool {
    static BUG: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    let read = || std::env::var("PLANTED").ok().and_then(|bug| bug.parse().ok());
    *BUG.get_or_init(|| read().unwrap_or_default()) == bug
}
"#;

/// File contents by relative path.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A patch that introduces a bug. A bug that has to pass several guards has adjacent patches with the same name.
struct Bug {
    name: &'static str,
    /// The file to patch, relative to `crates`.
    file: &'static str,
    /// The drill that triggers the bug. Selecting it makes detection about five times as likely as with random drills.
    drill: Option<&'static str>,
    /// The original code, which must occur exactly once, and its replacement.
    change: (&'static str, &'static str),
}

/// The patches of each bug, with the number that enables it.
fn numbered_bugs() -> impl Iterator<Item = (u32, &'static [Bug])> {
    let lists = [
        bugs::BUGS,
        history_bugs::BUGS,
        backup_bugs::BUGS,
        raft_bugs::BUGS,
        priority_bugs::BUGS,
        time_bugs::BUGS,
        hash_bugs::BUGS,
        start_bugs::BUGS,
        shortage_bugs::BUGS,
        condition_bugs::BUGS,
        stall_bugs::BUGS,
    ]
    .into_iter();
    (1..).zip(lists.flat_map(|list| list.chunk_by(|one, next| one.name == next.name)))
}

/// Tests each bug whose name contains `name`, or whose drill it is, and prints the results as a Markdown table.
pub(crate) fn run(name: &str) -> Result<()> {
    let is_selected = |bug: &Bug| bug.name.contains(name) || bug.drill == Some(name);
    ensure!(
        numbered_bugs().any(|(_, patches)| is_selected(&patches[0])),
        "no planted bug has {name:?} in its name"
    );
    let tree = root().join("target/planted/tree");
    sync_tree(&sources_with_bugs()?, &tree)?;
    build_simulator(&tree)?;
    let baseline = first_failing_seeds(0, BASELINE_SEEDS, None)?;
    ensure!(
        baseline.is_empty(),
        "simulation fails with all planted bugs disabled: {baseline:?}"
    );
    println!("| bug | seeds to first detection | to second detection | violated property |");
    println!("|---|---|---|---|");
    let mut missed = 0;
    for (number, patches) in numbered_bugs() {
        if is_selected(&patches[0]) {
            let (row, is_found) = detect_bug(&patches[0], number)?;
            println!("{row}");
            missed += usize::from(!is_found);
        }
    }
    ensure!(
        missed == 0,
        "the simulator failed to detect {missed} deliberately planted bugs"
    );
    Ok(())
}

/// Applies all patches in memory. `tidy` calls this too, to catch patches that no longer match the code.
pub(crate) fn sources_with_bugs() -> Result<Files> {
    let mut files = read_sources()?;
    for (number, patches) in numbered_bugs() {
        for patch in patches {
            plant_bug(&mut files, patch, number)?;
        }
    }
    Ok(files)
}

/// Returns the bug's table row and whether it was detected.
fn detect_bug(bug: &Bug, number: u32) -> Result<(String, bool)> {
    let found = first_failing_seeds(number, SEEDS_MAX, bug.drill)?;
    let checker_failures: Vec<_> = found
        .iter()
        .filter(|(_, violated)| violated != PANIC)
        .collect();
    let mut violated: Vec<&str> = checker_failures
        .iter()
        .map(|(_, violated)| &**violated)
        .collect();
    violated.dedup();
    Ok(match &checker_failures[..] {
        [(first, _), (second, _), ..] => {
            let violated = violated.join("; ");
            (
                format!("| {} | {first} | {second} | {violated} |", bug.name),
                true,
            )
        }
        _ => {
            let row = format!(
                "| {} | not detected twice in {SEEDS_MAX} seeds: {found:?} |",
                bug.name
            );
            (row, false)
        }
    })
}

/// Reads the pure crates and the workspace files, and adds [`SWITCH`].
fn read_sources() -> Result<Files> {
    let mut files = Files::new();
    for name in CRATES {
        read_directory(&Path::new("crates").join(name), &mut files)?;
    }
    for file in ["Cargo.lock", "Cargo.toml", "rust-toolchain.toml"] {
        let text = fs::read(root().join(file)).with_context(|| format!("cannot read {file}"))?;
        files.insert(file.into(), text);
    }
    let members = (
        r#"members = ["crates/*", "examples/rust", "xtask"]"#,
        r#"members = ["crates/*"]"#,
    );
    let default_members = ("\ndefault-members = ", "\n# default-members = ");
    replace_once(&mut files, Path::new("Cargo.toml"), default_members)?;
    replace_once(&mut files, Path::new("Cargo.toml"), members)?;
    let switched = files.get_mut(Path::new("crates/proto/src/lib.rs"));
    switched
        .context("crates/proto/src/lib.rs is missing from the sources copied for planting bugs")?
        .extend_from_slice(SWITCH.as_bytes());
    Ok(files)
}

fn read_directory(relative: &Path, files: &mut Files) -> Result<()> {
    let directory = root().join(relative);
    let entries = fs::read_dir(&directory);
    for entry in entries.with_context(|| format!("cannot read {}", directory.display()))? {
        let entry = entry?;
        let relative = relative.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            read_directory(&relative, files)?;
        } else {
            files.insert(relative, fs::read(entry.path())?);
        }
    }
    Ok(())
}

fn plant_bug(files: &mut Files, bug: &Bug, number: u32) -> Result<()> {
    let broken = bug.change.1;
    let broken = broken.replace("BUG", &format!("kvorum_proto::planted({number})"));
    let path = Path::new("crates").join(bug.file);
    replace_once(files, &path, (bug.change.0, &broken)).context(bug.name)
}

/// Replaces a string that must occur exactly once.
fn replace_once(files: &mut Files, file: &Path, (from, to): (&str, &str)) -> Result<()> {
    let bytes = files.get_mut(file);
    let bytes =
        bytes.with_context(|| format!("file to patch {} does not exist", file.display()))?;
    let text = String::from_utf8(std::mem::take(bytes))?;
    let matches = text.matches(from).count();
    ensure!(
        matches == 1,
        "the code to patch for planting bugs occurs {matches} times in {}, expected once",
        file.display()
    );
    *bytes = text.replace(from, to).into();
    Ok(())
}

/// Makes `tree` contain exactly `files`. Leaves unchanged files untouched to avoid rebuilds.
fn sync_tree(files: &Files, tree: &Path) -> Result<()> {
    remove_stale_files(tree, tree, files)?;
    for (relative, bytes) in files {
        let path = tree.join(relative);
        if fs::read(&path).is_ok_and(|existing| existing == *bytes) {
            continue;
        }
        let parent = path
            .parent()
            .context("destination path in the planted-bug source tree has no parent directory")?;
        fs::create_dir_all(parent)?;
        fs::write(&path, bytes).with_context(|| {
            format!(
                "cannot write {} in the planted-bug source tree",
                path.display()
            )
        })?;
    }
    Ok(())
}

fn remove_stale_files(tree: &Path, directory: &Path, files: &Files) -> Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            remove_stale_files(tree, &path, files)?;
        } else if !files.contains_key(path.strip_prefix(tree)?) {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn build_simulator(tree: &Path) -> Result<()> {
    let output = Command::new(env!("CARGO"))
        .args(["build", "--quiet", "--offline", "--profile=sim"])
        .arg("--package=kvorum-sim")
        .env("CARGO_TARGET_DIR", target_directory())
        .env("RUSTFLAGS", "-Awarnings")
        .current_dir(tree)
        .output()
        .context("cannot start cargo to build the simulator with planted bugs")?;
    ensure!(
        output.status.success(),
        "the source tree with planted bugs does not build:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn target_directory() -> PathBuf {
    root().join("target/planted/build")
}

/// Returns the failing seeds (counted from 1) with the first property each violated. Stops after two checker failures.
fn first_failing_seeds(bug: u32, seeds: u64, drill: Option<&str>) -> Result<Vec<(u64, String)>> {
    // A bug that makes the simulator loop forever counts as undetected.
    let output = Command::new("timeout")
        .args(["--foreground", "30m"])
        .arg(target_directory().join("sim/sim"))
        .args(["--find", "2", "--seeds", &format!("0..{seeds}")])
        .args(drill.iter().flat_map(|drill| ["--drill", drill]))
        .env("PLANTED", bug.to_string())
        .stderr(Stdio::null())
        .output()
        .context("cannot run the simulator with planted bugs")?;
    let mut found: Vec<(u64, String)> = Vec::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some((seed, message)) = line
            .strip_prefix("seed ")
            .and_then(|line| line.split_once(": "))
        else {
            continue;
        };
        let seed = seed
            .parse::<u64>()
            .context("seed in the simulator's output is not an unsigned 64-bit integer")?
            + 1;
        let property = message
            .split_once(": ")
            .map_or(message, |(property, _)| property);
        match found.last_mut() {
            // A checker failure is more informative than a panic.
            Some((last, violated)) if *last == seed => {
                if violated == PANIC {
                    property.clone_into(violated);
                }
            }
            _ => found.push((seed, property.to_owned())),
        }
    }
    Ok(found)
}
