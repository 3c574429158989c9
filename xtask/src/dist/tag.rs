//! `cargo xtask release-check tag`: checks that a tag names the release that this checkout builds.

use std::fs;

use anyhow::{Result, ensure};

use super::release::VERSION;
use crate::root;

pub(crate) fn check(tag: &str) -> Result<()> {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md"))?;
    let chart = fs::read_to_string(root().join("deploy/helm/kvorum/Chart.yaml"))?;
    compare_versions(VERSION, tag, &changelog, &chart)
}

fn compare_versions(version: &str, tag: &str, changelog: &str, chart: &str) -> Result<()> {
    ensure!(
        tag.strip_prefix('v') == Some(version),
        "the tag is {tag}, but Cargo.toml calls for v{version}"
    );
    ensure!(
        first_value(changelog, "## ") == Some(version),
        "the first section of CHANGELOG.md is not {version}"
    );
    let image = first_value(chart, "appVersion: ").unwrap_or_default();
    ensure!(
        first_value(chart, "version: ") == Some(version)
            && image.ends_with(&format!("-kvorum{version}")),
        "version and appVersion in Chart.yaml must both name {version}"
    );
    Ok(())
}

fn first_value<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use super::compare_versions;

    #[test]
    fn tag_changelog_and_chart_must_name_the_version() {
        let changelog = "# Changelog\n\n## 1.2.3\n\n## 1.2.2\n";
        let chart = "version: 1.2.3\nappVersion: v3.7.1-kvorum1.2.3\n";
        compare_versions("1.2.3", "v1.2.3", changelog, chart).unwrap();

        let old_chart = "version: 1.2.2\nappVersion: v3.7.1-kvorum1.2.3\n";
        let old_image = "version: 1.2.3\nappVersion: v3.7.1-kvorum1.2.2\n";
        for (tag, changelog, chart, culprit) in [
            ("v1.2.30", changelog, chart, "Cargo.toml"),
            ("1.2.3", changelog, chart, "Cargo.toml"),
            ("v1.2.3", "## Unreleased\n## 1.2.3\n", chart, "CHANGELOG.md"),
            ("v1.2.3", changelog, old_chart, "Chart.yaml"),
            ("v1.2.3", changelog, old_image, "Chart.yaml"),
        ] {
            let error = compare_versions("1.2.3", tag, changelog, chart).unwrap_err();
            assert!(error.to_string().contains(culprit), "{error}");
        }
    }
}
