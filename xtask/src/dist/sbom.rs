//! Generates the CycloneDX bill of materials.
//!
//! It is based on `cargo tree`, which resolves features for the shipped packages only. `cargo metadata` would also
//! report optional dependencies that only tests enable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::binaries::PACKAGES;
use super::release::{Release, VERSION};
use crate::process::output;
use crate::root;

const PRODUCT: &str = "kvorum";

pub(super) fn generate_cyclonedx_sbom(release: &Release) -> Result<Value> {
    let mut graph = DependencyGraph::default();
    graph.add_crates(&release.options.target)?;
    graph.add_dashboard_packages()?;
    let dependencies = graph
        .edges
        .iter()
        .map(|(from, to)| json!({ "ref": from, "dependsOn": to }));
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "timestamp": release.timestamp_rfc3339(),
            "component": { "type": "application", "bom-ref": PRODUCT, "name": PRODUCT, "version": VERSION },
        },
        "components": graph.components.into_values().collect::<Value>(),
        "dependencies": dependencies.collect::<Value>(),
    }))
}

/// The SBOM's components and their dependencies, both keyed by package URL.
#[derive(Default)]
struct DependencyGraph {
    components: BTreeMap<String, Value>,
    edges: BTreeMap<String, BTreeSet<String>>,
}

impl DependencyGraph {
    fn add_crates(&mut self, target: &str) -> Result<()> {
        let tree = output(
            Command::new(env!("CARGO"))
                .current_dir(root())
                .args(["tree", "--locked", "--color=never", "--target", target])
                .args([
                    "--edges=normal,no-proc-macro",
                    "--prefix=depth",
                    "--format=|{l}|{p}",
                ])
                .args(PACKAGES.map(|package| format!("--package={package}"))),
        )?;
        let mut ancestors = vec![PRODUCT.to_owned()];
        for line in tree.lines().filter(|line| !line.is_empty()) {
            let [depth, license, package] = line.splitn(3, '|').collect::<Vec<_>>()[..] else {
                bail!("cargo tree line lacks the depth, license or package field: {line}");
            };
            let [name, version, ..] = package.split(' ').collect::<Vec<_>>()[..] else {
                bail!("cargo tree printed a package without a version: {package}");
            };
            let depth: usize = depth.parse()?;
            ancestors.truncate(depth + 1);
            // Old crates write "MIT/Apache-2.0", which is not an SPDX expression.
            let license = license.replace('/', " OR ");
            let url = self.add_component(
                &ancestors[depth],
                "cargo",
                name,
                version.trim_start_matches('v'),
                &license,
            );
            ancestors.push(url);
        }
        Ok(())
    }

    /// Adds the JavaScript libraries that are bundled into the server.
    fn add_dashboard_packages(&mut self) -> Result<()> {
        let lock: Value = serde_json::from_slice(&fs::read(
            root().join("crates/dashboard/web/package-lock.json"),
        )?)?;
        for (path, package) in lock["packages"]
            .as_object()
            .context("invalid package-lock.json: no `packages` object")?
        {
            if let Some((_, name)) = path.rsplit_once("node_modules/")
                && package["dev"] != true
            {
                let field = |key| {
                    package[key]
                        .as_str()
                        .with_context(|| format!("npm package {name} has no {key:?} field"))
                };
                self.add_component(PRODUCT, "npm", name, field("version")?, field("license")?);
            }
        }
        Ok(())
    }

    /// Adds a dependency of `parent` and returns its package URL.
    fn add_component(
        &mut self,
        parent: &str,
        ecosystem: &str,
        name: &str,
        version: &str,
        license: &str,
    ) -> String {
        let url = format!(
            "pkg:{ecosystem}/{}@{}",
            name.replace('@', "%40"),
            version.replace('+', "%2B")
        );
        let component = json!({
            "type": "library",
            "bom-ref": url,
            "purl": url,
            "name": name,
            "version": version,
            "licenses": [{ "expression": license }],
        });
        self.components.insert(url.clone(), component);
        self.edges
            .entry(parent.to_owned())
            .or_default()
            .insert(url.clone());
        url
    }
}
