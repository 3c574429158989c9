//! Writes and merges image archives: OCI layouts that also have the `manifest.json` of `docker save`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use chrono::{DateTime, Utc};
use serde_json::{Value, json};

use super::archive::{self, Entry};
use super::checksums::sha256_hex;
use super::release::source_date;

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const TAG_ANNOTATION: &str = "org.opencontainers.image.ref.name";

pub(super) struct Image {
    pub(super) repository: &'static str,
    pub(super) tags: Vec<String>,
    /// The image configuration without `rootfs`.
    pub(super) config: Value,
    /// The image layer as a tar archive. It stays uncompressed so that digests do not depend on a compressor.
    pub(super) layer: Vec<u8>,
}

impl Image {
    pub(super) fn write(mut self, path: &Path, mtime: DateTime<Utc>) -> Result<()> {
        let mut layout = OciImageLayout::default();
        let layer = layout.add_blob(LAYER, self.layer);
        self.config["rootfs"] = json!({ "type": "layers", "diff_ids": [layer["digest"]] });
        let config = layout.add_blob(CONFIG, self.config.to_string());
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer] });
        let mut descriptor = layout.add_blob(MANIFEST, manifest.to_string());
        descriptor["platform"] = platform(&self.config);
        let name = |tag: &String| format!("{}:{tag}", self.repository);
        let names: Vec<String> = self.tags.iter().map(name).collect();
        let docker = json!([{ "Config": blob_path(&config), "RepoTags": names, "Layers": [blob_path(&layer)] }]);
        layout.add_json("manifest.json", &docker);
        let annotate = |tag| json!({ TAG_ANNOTATION: tag, "io.containerd.image.name": name(tag) });
        let annotations: Vec<Value> = self.tags.iter().map(annotate).collect();
        layout.write(path, &descriptor, &annotations, mtime)
    }
}

/// Merges single-platform images into `<first input>-multiarch.tar` in `output`.
///
/// `manifest.json` cannot describe several platforms under one tag, so it stays that of the first input.
pub(super) fn merge_into_multiarch_image(inputs: &[PathBuf], output: &Path) -> Result<()> {
    let mut merged = OciImageLayout::default();
    let mut manifests: Vec<Value> = Vec::new();
    let mut annotations = None;
    for input in inputs {
        let name = input.display();
        let layout = OciImageLayout::read(input)
            .with_context(|| format!("cannot read image archive {name}"))?;
        let (descriptor, names) = layout
            .single_image_descriptor_and_annotations()
            .with_context(|| format!("cannot find the image in archive {name}"))?;
        let tag = &names[0][TAG_ANNOTATION];
        let expected = &annotations.get_or_insert_with(|| names.clone())[0][TAG_ANNOTATION];
        ensure!(
            tag == expected,
            "cannot merge container images with different tags: {name} has {tag}, but the first \
             archive has {expected}"
        );
        let platform = &descriptor["platform"];
        ensure!(
            manifests.iter().all(|other| other["platform"] != *platform),
            "cannot merge {name}: an earlier archive already has an image for architecture {}",
            platform["architecture"]
        );
        manifests.push(descriptor);
        for (path, bytes) in layout.files {
            merged.files.entry(path).or_insert(bytes);
        }
    }
    let descriptor = merged.add_blob(INDEX, image_index(&manifests).to_string());
    let annotations = annotations.context("no container images to merge")?;
    let stem = inputs[0].file_stem().unwrap_or_default().display();
    merged.write(
        &output.join(format!("{stem}-multiarch.tar")),
        &descriptor,
        &annotations,
        source_date()?,
    )
}

#[derive(Default)]
struct OciImageLayout {
    files: BTreeMap<String, Vec<u8>>,
}

impl OciImageLayout {
    fn read(path: &Path) -> Result<Self> {
        let mut layout = Self::default();
        for entry in tar::Archive::new(File::open(path)?).entries()? {
            let mut entry = entry?;
            if entry.header().entry_type().is_file() {
                let name = entry.path()?.display().to_string();
                let mut bytes = Vec::new();
                entry.read_to_end(&mut bytes)?;
                if let Some(digest) = name.strip_prefix("blobs/sha256/") {
                    ensure!(
                        sha256_hex(&bytes) == digest,
                        "an image blob does not match its digest"
                    );
                }
                layout.files.insert(name, bytes);
            }
        }
        Ok(layout)
    }

    /// Returns the descriptor of the only image, and separately the annotations of each of its names.
    fn single_image_descriptor_and_annotations(&self) -> Result<(Value, Vec<Value>)> {
        let index = self.parse_json("index.json")?;
        let image = &index["manifests"][0];
        let entries = index["manifests"].as_array().map_or(&[][..], Vec::as_slice);
        ensure!(
            image["mediaType"] == MANIFEST
                && entries.iter().all(|it| it["digest"] == image["digest"]),
            "the archive must contain exactly one single-platform image"
        );
        let manifest = self.parse_json(&blob_path(image))?;
        let config = self.parse_json(&blob_path(&manifest["config"]))?;
        let descriptor = json!({
            "mediaType": MANIFEST,
            "digest": image["digest"],
            "size": image["size"],
            "platform": platform(&config),
        });
        let annotations = entries.iter().map(|entry| entry["annotations"].clone());
        Ok((descriptor, annotations.collect()))
    }

    fn parse_json(&self, path: &str) -> Result<Value> {
        let bytes = self
            .files
            .get(path)
            .with_context(|| format!("{path} is missing from the image archive"))?;
        serde_json::from_slice(bytes)
            .with_context(|| format!("cannot parse {path} in the image archive as JSON"))
    }

    fn add_json(&mut self, path: &str, value: &Value) {
        self.files.insert(path.to_owned(), value.to_string().into());
    }

    /// Stores a blob and returns its descriptor.
    fn add_blob(&mut self, media_type: &str, bytes: impl Into<Vec<u8>>) -> Value {
        let bytes = bytes.into();
        let digest = format!("sha256:{}", sha256_hex(&bytes));
        let descriptor = json!({ "mediaType": media_type, "digest": digest, "size": bytes.len() });
        self.files.insert(blob_path(&descriptor), bytes);
        descriptor
    }

    /// Lists the image once for each of its names, as `docker save` does.
    fn write(
        mut self,
        path: &Path,
        image: &Value,
        names: &[Value],
        mtime: DateTime<Utc>,
    ) -> Result<()> {
        let mut manifests = vec![image.clone(); names.len()];
        for (manifest, annotations) in manifests.iter_mut().zip(names) {
            manifest["annotations"] = annotations.clone();
        }
        self.add_json("index.json", &image_index(&manifests));
        self.add_json("oci-layout", &json!({ "imageLayoutVersion": "1.0.0" }));
        let entries = self
            .files
            .into_iter()
            .map(|(path, bytes)| Entry::bytes(path, bytes));
        archive::write_tar(File::create(path)?, entries.collect(), mtime).map(drop)
    }
}

fn image_index(manifests: &[Value]) -> Value {
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": manifests })
}

fn platform(config: &Value) -> Value {
    json!({ "os": config["os"], "architecture": config["architecture"] })
}

fn blob_path(descriptor: &Value) -> String {
    let digest = descriptor["digest"].as_str().unwrap_or_default();
    format!("blobs/{}", digest.replace(':', "/"))
}
