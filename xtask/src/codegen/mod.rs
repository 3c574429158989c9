//! Generates the wire types of `crates/proto`, and the tables and OpenAPI files of `crates/gateway`, from `proto/*.proto`,
//! and the table of `crates/kubernetes` from Kubernetes' Go types.
//!
//! The generated files are committed, so that a build needs neither a protobuf compiler nor the
//! generator; `check` fails where they differ from what the generator writes. Kubernetes' libraries take minutes to
//! compile, so their table is checked by a test of the full tier instead.

mod api;
mod openapi;
mod tables;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use protox::prost_reflect::DescriptorPool;

use crate::{peers, root};

const TYPES: &str = "crates/proto/src/generated";
const GATEWAY: &str = "crates/gateway/src/generated";
const KUBERNETES_TYPES: &str = "crates/kubernetes/src/generated/types.txt";

/// Writes the generated files into the source tree.
pub(crate) fn write_generated_files() -> Result<()> {
    generate(&root())?;
    let table = peers::kubernetes_types()?;
    Ok(fs::write(root().join(KUBERNETES_TYPES), table)?)
}

/// Fails when the committed files are not what the generator writes.
pub(crate) fn check_up_to_date() -> Result<()> {
    let fresh = root().join("target/codegen-check");
    generate(&fresh)?;
    for folder in [TYPES, GATEWAY] {
        for entry in fs::read_dir(fresh.join(folder))? {
            let path = Path::new(folder).join(entry?.file_name());
            if fs::read(fresh.join(&path))? != fs::read(root().join(&path)).unwrap_or_default() {
                bail!(
                    "generated file {} is stale: run `cargo xtask codegen`",
                    path.display()
                );
            }
        }
    }
    Ok(())
}

/// Writes all generated files into the source tree at `tree`.
fn generate(tree: &Path) -> Result<()> {
    let protos = root().join("proto");
    let mut files: Vec<PathBuf> = fs::read_dir(&protos)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    let descriptors = protox::compile(&files, [&protos]).context("cannot compile proto/*.proto")?;
    let (types, gateway) = (tree.join(TYPES), tree.join(GATEWAY));
    fs::create_dir_all(&types)?;
    fs::create_dir_all(&gateway)?;
    let routes = api::gateway_routes(&DescriptorPool::from_file_descriptor_set(
        descriptors.clone(),
    )?);
    fs::write(
        gateway.join("schema.rs"),
        tables::render_route_and_message_tables(&routes)?,
    )?;
    for (name, document) in openapi::openapi_documents(&routes)? {
        fs::write(gateway.join(name), format!("{document:#}\n"))?;
    }
    prost_build::Config::new()
        .bytes(["."])
        .out_dir(types)
        .compile_fds(descriptors)
        .context("cannot generate Rust from proto/*.proto")
}
