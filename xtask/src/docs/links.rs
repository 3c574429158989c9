//! Finds relative links to files or headings that do not exist, in Markdown and in mdBook's HTML.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::root;

/// The links and anchors of a file. Both are empty unless it is a page.
#[derive(Default)]
pub(super) struct Page {
    pub(super) links: Vec<String>,
    anchors: BTreeSet<String>,
}

/// `cargo xtask links DIR`: checks an unpacked package or a site.
pub(crate) fn check_directory(directory: &Path) -> Result<()> {
    let broken = find_broken(&list_files(directory)?)?;
    ensure!(broken.is_empty(), "{}", broken.join("\n"));
    Ok(())
}

/// A link to a directory or to an unpublished file counts as broken, because it would be on the site.
pub(crate) fn find_broken_in_repository() -> Result<Vec<String>> {
    let published = super::published_files()?;
    let files: Vec<_> = published.iter().map(|path| root().join(path)).collect();
    find_broken(&files)
}

/// Reports each link in `files` that does not lead to one of them.
fn find_broken(files: &[PathBuf]) -> Result<Vec<String>> {
    let mut pages = BTreeMap::new();
    for file in files {
        pages.insert(file.canonicalize()?, Page::read(file)?);
    }
    let mut broken = Vec::new();
    for (file, page) in &pages {
        for link in page.links.iter().filter(|link| !link.contains([':', '@'])) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => Some(page),
                _ => (file.with_file_name(path).canonicalize().ok())
                    .and_then(|path| pages.get(&path)),
            };
            let problem = match target {
                None => "no such published file",
                Some(target) if anchor.is_empty() || target.anchors.contains(anchor) => continue,
                Some(_) => "no such heading",
            };
            broken.push(format!("{}: link to {link}: {problem}", file.display()));
        }
    }
    Ok(broken)
}

fn list_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries =
        fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut files = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(list_files(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}

impl Page {
    pub(super) fn read(file: &Path) -> Result<Self> {
        let parse = match file.extension().and_then(|extension| extension.to_str()) {
            Some("md") => Self::from_markdown,
            Some("html") => Self::from_html,
            _ => return Ok(Self::default()),
        };
        let text =
            fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        Ok(parse(&text))
    }

    /// Derives anchors from the headings as GitHub does.
    fn from_markdown(text: &str) -> Self {
        let mut page = Self::default();
        let mut heading = String::new();
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading.push_str(&text),
                Event::End(TagEnd::Heading(_)) => {
                    heading.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
                    page.anchors
                        .insert(heading.to_lowercase().replace(' ', "-"));
                }
                _ => {}
            }
        }
        page
    }

    /// mdBook puts every attribute in double quotes, so this needs no HTML parser.
    fn from_html(text: &str) -> Self {
        let values = |opening: &'static str| {
            let rests = text.split(opening).skip(1);
            rests.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()))
        };
        Self {
            links: values(" href=\"").chain(values(" src=\"")).collect(),
            anchors: values(" id=\"").collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_must_reach_a_published_file_and_heading() -> Result<()> {
        for (name, text, is_valid) in [
            (
                "a.md",
                "[x](sub/b.md#the-b-flag) <https://example.org>",
                true,
            ),
            ("a.md", "# Top\n[x](#top)", true),
            ("a.md", "[x](#top)", false),
            ("a.md", "[x](sub/b.md#other)", false),
            ("a.md", "![x](missing.png)", false),
            ("a.md", "[x](sub)", false),
            ("a.md", "[x](../outside.md)", false),
            ("a.html", r##"<a id="top" href="#top">"##, true),
            ("a.html", r#"<a href="sub/b.html">"#, false),
        ] {
            let scratch = tempfile::tempdir()?;
            let tree = scratch.path().join("tree");
            fs::create_dir_all(tree.join("sub"))?;
            fs::write(scratch.path().join("outside.md"), "")?;
            fs::write(tree.join("sub/b.md"), "## The `b` flag!")?;
            fs::write(tree.join(name), text)?;
            assert_eq!(check_directory(&tree).is_ok(), is_valid, "{text}");
        }
        Ok(())
    }
}
