//! Finds relative links to files or headings that do not exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Returns the broken links and images of a Markdown file, as `file: target`.
pub(crate) fn find_broken(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).expect("the page is readable");
    Parser::new_ext(&text, Options::ENABLE_TABLES)
        .filter_map(|event| match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                Some(dest_url)
            }
            _ => None,
        })
        .filter(|target| !target.contains([':', '@']) && !link_target_exists(file, target))
        .map(|target| format!("{}: {target}", file.display()))
        .collect()
}

fn link_target_exists(source: &Path, target: &str) -> bool {
    let (file, anchor) = match target.split_once('#') {
        None => return source.with_file_name(target).exists(),
        Some(("", anchor)) => (source.to_owned(), anchor),
        Some((path, anchor)) => (source.with_file_name(path), anchor),
    };
    fs::read_to_string(file).is_ok_and(|text| heading_anchors(&text).contains(anchor))
}

/// Returns the anchors that GitHub derives from the headings.
fn heading_anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading = String::new();
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                heading.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
                anchors.insert(heading.to_lowercase().replace(' ', "-"));
            }
            _ => {}
        }
    }
    anchors
}
