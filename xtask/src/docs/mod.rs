//! The documentation as users get it: in the packages, and as a site.

pub(crate) mod links;
pub(crate) mod site;

use anyhow::Result;

use crate::source;

/// Path prefixes of what is published besides the Markdown files in the root. The files keep their
/// relative paths, so links between them work.
const PUBLISHED: &[&str] = &[
    "deploy/README.md",
    "deploy/helm/kvorum/values.yaml",
    "docs/",
    "examples/",
    "monitoring/alerts.yml",
    "monitoring/grafana.json",
];

/// Returns the paths of the pages and of the files that they may link to, relative to the workspace root.
pub(crate) fn published_files() -> Result<Vec<String>> {
    let mut paths = source::list_project_files()?;
    paths.retain(|path| {
        (is_page(path) && !path.contains('/'))
            || PUBLISHED.iter().any(|prefix| path.starts_with(prefix))
    });
    paths.retain(|path| !path.ends_with(".gitignore"));
    Ok(paths)
}

fn is_page(path: &str) -> bool {
    path.rsplit('.').next() == Some("md")
}
