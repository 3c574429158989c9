//! `cargo xtask site`: builds the documentation into `target/site` with mdBook, and checks its links.

use std::fs;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::links::{self, Page};
use crate::developer_tools::MDBOOK;
use crate::process::run_verbose;
use crate::root;

/// The parts of the table of contents. A page belongs to the one with the longest prefix of its path.
const PARTS: &[(&str, &[&str])] = &[
    ("Kvorum", &["README", "COMPAT", "CHANGELOG", "SECURITY"]),
    ("Manual", &["docs/manual/"]),
    ("Reference", &["docs/", "examples/"]),
    ("Development", &["", "docs/testing"]),
    ("Design", &["docs/design/"]),
    ("File formats", &["docs/formats/"]),
];

pub(crate) fn build() -> Result<()> {
    // mdBook publishes everything in its source directory, so that cannot be the checkout.
    let book = TempDir::new()?;
    let source = book.path().join("src");
    let mut paths = super::published_files()?;
    for path in &paths {
        let copy = source.join(path);
        fs::create_dir_all(copy.parent().unwrap_or(&source))?;
        fs::copy(root().join(path), copy)?;
    }
    paths.retain(|path| super::is_page(path));
    fs::write(source.join("SUMMARY.md"), table_of_contents(paths)?)?;
    fs::write(book.path().join("book.toml"), include_str!("book.toml"))?;

    let site = root().join("target/site");
    run_verbose(
        MDBOOK
            .command()?
            .arg("build")
            .arg(book.path())
            .arg("--dest-dir")
            .arg(&site),
    )?;
    ensure!(
        site.join("searchindex.js").exists(),
        "mdBook wrote no search index"
    );
    links::check_directory(&site)
}

/// Lists the manual's pages in the order of its index, and the others by path.
fn table_of_contents(mut pages: Vec<String>) -> Result<String> {
    let index = Page::read(&root().join("docs/manual/README.md"))?.links;
    pages.sort_by_key(|path| {
        let name = path.strip_prefix("docs/manual/").unwrap_or(path);
        let position = index.iter().position(|link| link == name);
        (!name.starts_with("README"), position.unwrap_or(usize::MAX))
    });
    let mut summary = String::from("# Summary\n");
    for (part, _) in PARTS {
        summary += &format!("\n# {part}\n\n");
        for path in pages.iter().filter(|path| part_of(path) == Some(part)) {
            let text = fs::read_to_string(root().join(path))?;
            let title = text.lines().find_map(|line| line.strip_prefix("# "));
            let title = title.with_context(|| format!("{path} has no title"))?;
            summary += &format!("- [{title}]({path})\n");
        }
    }
    Ok(summary)
}

fn part_of(path: &str) -> Option<&'static str> {
    let longest = PARTS.iter().max_by_key(|(_, prefixes)| {
        let matching = prefixes.iter().filter(|prefix| path.starts_with(**prefix));
        matching.map(|prefix| prefix.len()).max()
    });
    longest.map(|(part, _)| *part)
}
