//! `cargo xtask tidy`: enforces the rules of STYLE.md that can be checked automatically.

use anyhow::{Result, bail};

use crate::source::{self, Source};
use crate::{arrows, codegen, compat, cycles, default_build, dialing, docs, planted};

/// Maximum length of a source file, including tests. [`LONG_FILES`] lists the exceptions.
const FILE_LINES_MAX: usize = 1_000;

/// Flat tables and generated code that may exceed the file length limit.
const LONG_FILES: &[&str] = &["crates/proto/src/generated/etcdserverpb.rs"];

/// Markers of unfinished work, split in two so that this file passes the check.
const MARKERS: &[&str] = &[
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
    concat!("dbg", "!("),
    concat!("#[ig", "nore"),
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
];

/// The attribute that permits `unsafe`, and the only files that may use it.
const UNSAFE_ALLOWED: &str = concat!("allow(unsafe", "_code)");
const UNSAFE_FILES: [&str; 3] = [
    "crates/server/src/allocator.rs",
    "crates/server/src/damage.rs",
    "crates/storage/src/vfs/map.rs",
];

/// The crates that write into a member's directories, and the calls that would do so by path instead of through the
/// descriptors of `DataDirectory::files`.
const MEMBER_SHELL: [&str; 2] = ["crates/runtime/src/", "crates/embed/src/"];
const WRITES_BY_PATH: &[&str] = &[
    "OsVfs::default(",
    "OsVfs::new(",
    "OpenOptions",
    "DirBuilder",
    "File::create",
    "File::options",
    "fs::write(",
    "fs::rename(",
    "fs::remove_",
    "fs::create_dir",
    "fs::copy(",
];
/// These create the data directory itself, and the receipt beside a snapshot.
const FILES_THAT_WRITE_BY_PATH: [&str; 2] = [
    "crates/runtime/src/disk/data_directory.rs",
    "crates/embed/src/restore/file.rs",
];

/// Module names that do not describe their contents.
const GENERIC_MODULE_NAMES: &[&str] = &["util", "utils", "common", "helpers", "misc", "manager"];

/// Checks the whole project and prints every violation.
pub(crate) fn run() -> Result<()> {
    codegen::check_up_to_date()?;
    planted::sources_with_bugs()?;
    let mut findings = arrows::forbidden_dependencies()?;
    findings.extend(default_build::find_dependencies_built_twice()?);
    let sources = source::read_project_files(".rs")?;
    for source in &sources {
        check_file_style_rules(source, &mut findings);
        findings.extend(find_write_by_path(source));
        findings.extend(dialing::find_other_dialer(source));
    }
    findings.extend(cycles::import_cycle_violations(&sources)?);
    findings.extend(compat::find_row_and_test_mismatches(&sources)?);
    findings.extend(docs::links::find_broken_in_repository()?);
    findings.extend(check_architecture_length()?);
    for finding in &findings {
        eprintln!("tidy: {finding}");
    }
    if !findings.is_empty() {
        bail!("tidy found {} problems", findings.len());
    }
    Ok(())
}

fn check_file_style_rules(source: &Source, findings: &mut Vec<String>) {
    let lines = source.text.lines().count();
    if lines > FILE_LINES_MAX && !LONG_FILES.contains(&source.path.as_str()) {
        findings.push(format!(
            "{}: file is too long: {lines} lines, the limit is {FILE_LINES_MAX}",
            source.path
        ));
    }
    if source.text.contains(UNSAFE_ALLOWED) && !UNSAFE_FILES.contains(&source.path.as_str()) {
        findings.push(format!(
            "{}: only {UNSAFE_FILES:?} may contain unsafe code",
            source.path
        ));
    }
    for (number, line) in source.text.lines().enumerate() {
        for marker in MARKERS.iter().filter(|marker| line.contains(**marker)) {
            findings.push(format!(
                "{}:{}: leftover {marker} marker in the source",
                source.path,
                number + 1
            ));
        }
    }
    let stem = source
        .path
        .trim_end_matches("/mod.rs")
        .trim_end_matches(".rs");
    if stem
        .rsplit('/')
        .next()
        .is_some_and(|name| GENERIC_MODULE_NAMES.contains(&name))
    {
        findings.push(format!("{}: module name is too generic", source.path));
    }
}

fn find_write_by_path(Source { path, text }: &Source) -> Option<String> {
    let is_checked = MEMBER_SHELL.iter().any(|it| path.starts_with(it))
        && !path.contains("/tests")
        && !FILES_THAT_WRITE_BY_PATH.contains(&path.as_str());
    let code = text.split("\nmod tests {").next().filter(|_| is_checked)?;
    let call = WRITES_BY_PATH.iter().find(|call| code.contains(**call))?;
    Some(format!(
        "{path}: `{call}` follows a path that may have been swapped; use `DataDirectory::files`"
    ))
}

fn check_architecture_length() -> Result<Option<String>> {
    const LINES_MAX: usize = 400;
    let text = std::fs::read_to_string(crate::root().join("ARCHITECTURE.md")).unwrap_or_default();
    let lines = text.lines().count();
    Ok(match lines {
        0 => Some("ARCHITECTURE.md is missing".to_owned()),
        1..=LINES_MAX => None,
        _ => Some(format!(
            "ARCHITECTURE.md is too long: {lines} lines, the limit is {LINES_MAX}"
        )),
    })
}
