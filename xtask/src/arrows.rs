//! Checks the dependencies between crates against an allowlist.
//!
//! Add a new dependency here and to ARCHITECTURE.md, in a separate commit.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::root;

/// The workspace crates that each crate may depend on.
const ALLOWED: &[(&str, &[&str])] = &[
    ("kvorum-go", &[]),
    ("kvorum-proto", &["kvorum-go"]),
    ("kvorum-storage", &["kvorum-proto"]),
    ("kvorum-mvcc", &["kvorum-proto", "kvorum-storage"]),
    ("kvorum-v2-store", &["kvorum-proto", "kvorum-mvcc"]),
    (
        "kvorum-member",
        &[
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-mvcc",
            "kvorum-v2-store",
        ],
    ),
    (
        "kvorum-backup",
        &[
            "kvorum-go",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-member",
        ],
    ),
    (
        "kvorum-backup-store",
        &[
            "kvorum-go",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-backup",
            "kvorum-net",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-snapshot",
        &[
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-mvcc",
            "kvorum-member",
        ],
    ),
    ("kvorum-logging", &["kvorum-go"]),
    (
        "kvorum-metrics",
        &["kvorum-proto", "kvorum-logging", "kvorum-threads"],
    ),
    (
        "kvorum-config",
        &["kvorum-go", "kvorum-proto", "kvorum-logging"],
    ),
    (
        "kvorum-auth",
        &[
            "kvorum-net",
            "kvorum-proto",
            "kvorum-member",
            "kvorum-config",
            "kvorum-metrics",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-transport",
        &[
            "kvorum-go",
            "kvorum-net",
            "kvorum-proto",
            "kvorum-metrics",
            "kvorum-threads",
        ],
    ),
    ("kvorum-threads", &[]),
    ("kvorum-kubernetes", &["kvorum-go", "kvorum-proto"]),
    (
        "kvorum-insight",
        &[
            "kvorum-go",
            "kvorum-logging",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-mvcc",
            "kvorum-proto",
            "kvorum-threads",
        ],
    ),
    ("kvorum-gateway", &["kvorum-transport"]),
    (
        "kvorum-traces",
        &[
            "kvorum-proto",
            "kvorum-client",
            "kvorum-config",
            "kvorum-transport",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-runtime",
        &[
            "kvorum-insight",
            "kvorum-go",
            "kvorum-auth",
            "kvorum-client",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-mvcc",
            "kvorum-v2-store",
            "kvorum-member",
            "kvorum-logging",
            "kvorum-metrics",
            "kvorum-net",
            "kvorum-config",
            "kvorum-transport",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-v2",
        &[
            "kvorum-go",
            "kvorum-auth",
            "kvorum-config",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-mvcc",
            "kvorum-proto",
            "kvorum-runtime",
            "kvorum-transport",
            "kvorum-v2-store",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-api",
        &[
            "kvorum-insight",
            "kvorum-auth",
            "kvorum-config",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-mvcc",
            "kvorum-proto",
            "kvorum-runtime",
            "kvorum-storage",
            "kvorum-transport",
            "kvorum-v2-store",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-pages",
        &[
            "kvorum-config",
            "kvorum-gateway",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-mvcc",
            "kvorum-proto",
            "kvorum-runtime",
            "kvorum-transport",
            "kvorum-v2",
        ],
    ),
    ("kvorum-findings", &["kvorum-member", "kvorum-proto"]),
    (
        "kvorum-dashboard",
        &[
            "kvorum-kubernetes",
            "kvorum-findings",
            "kvorum-insight",
            "kvorum-auth",
            "kvorum-proto",
            "kvorum-mvcc",
            "kvorum-member",
            "kvorum-client",
            "kvorum-metrics",
            "kvorum-config",
            "kvorum-transport",
            "kvorum-runtime",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-embed",
        &[
            "kvorum-cli",
            "kvorum-snapshot",
            "kvorum-storage",
            "kvorum-insight",
            "kvorum-backup",
            "kvorum-backup-store",
            "kvorum-net",
            "kvorum-auth",
            "kvorum-api",
            "kvorum-config",
            "kvorum-dashboard",
            "kvorum-gateway",
            "kvorum-logging",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-mvcc",
            "kvorum-pages",
            "kvorum-proto",
            "kvorum-threads",
            "kvorum-runtime",
            "kvorum-traces",
            "kvorum-transport",
            "kvorum-v2",
        ],
    ),
    (
        "kvorum-server",
        &[
            "kvorum-storage",
            "kvorum-api",
            "kvorum-auth",
            "kvorum-cli",
            "kvorum-config",
            "kvorum-embed",
            "kvorum-logging",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-net",
            "kvorum-proxy",
            "kvorum-runtime",
            "kvorum-traces",
            "kvorum-transport",
        ],
    ),
    (
        "kvorum-sim",
        &[
            "kvorum-backup",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-mvcc",
            "kvorum-member",
        ],
    ),
    ("kvorum-net", &["kvorum-go", "kvorum-proto"]),
    ("kvorum-client", &["kvorum-net", "kvorum-proto"]),
    ("kvorum-examples", &["kvorum-client"]),
    ("kvorum-cli", &["kvorum-go", "kvorum-proto"]),
    (
        "kvorum-proxy",
        &[
            "kvorum-net",
            "kvorum-pages",
            "kvorum-config",
            "kvorum-runtime",
            "kvorum-cli",
            "kvorum-client",
            "kvorum-metrics",
            "kvorum-proto",
            "kvorum-transport",
            "kvorum-threads",
        ],
    ),
    (
        "kvorum-etcdctl",
        &[
            "kvorum-kubernetes",
            "kvorum-cli",
            "kvorum-client",
            "kvorum-etcdutl",
            "kvorum-findings",
            "kvorum-member",
            "kvorum-metrics",
            "kvorum-net",
            "kvorum-proto",
            "kvorum-transport",
        ],
    ),
    (
        "kvorum-etcdutl",
        &[
            "kvorum-go",
            "kvorum-snapshot",
            "kvorum-backup",
            "kvorum-backup-store",
            "kvorum-cli",
            "kvorum-net",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-mvcc",
            "kvorum-v2-store",
            "kvorum-member",
        ],
    ),
    ("kvorum-e2e", &["kvorum-client", "kvorum-proto"]),
    (
        "kvorum-bench",
        &["kvorum-net", "kvorum-client", "kvorum-proto"],
    ),
    (
        "kvorum-fuzz",
        &[
            "kvorum-kubernetes",
            "kvorum-backup",
            "kvorum-auth",
            "kvorum-cli",
            "kvorum-client",
            "kvorum-config",
            "kvorum-go",
            "kvorum-net",
            "kvorum-v2",
            "kvorum-proto",
            "kvorum-storage",
            "kvorum-member",
            "kvorum-transport",
            "kvorum-gateway",
            "kvorum-runtime",
            "kvorum-findings",
            "kvorum-proxy",
            "kvorum-traces",
        ],
    ),
    ("xtask", &[]),
];

/// The external crates that each pure crate may depend on.
const ALLOWED_EXTERNAL: &[(&str, &[&str])] = &[
    ("kvorum-go", &["icu_properties", "percent-encoding"]),
    (
        "kvorum-backup",
        &["bytes", "chrono", "crc32c", "prost", "thiserror", "tracing"],
    ),
    (
        "kvorum-proto",
        &["percent-encoding", "bytes", "idna", "prost"],
    ),
    (
        "kvorum-v2-store",
        &["bytes", "chrono", "prost", "serde", "serde_json"],
    ),
    (
        "kvorum-storage",
        &[
            "bytes",
            "crc32c",
            "memmap2",
            "nix",
            "prefetch-index",
            "prost",
            "rustix",
            "tempfile",
            "thiserror",
            "tracing",
        ],
    ),
    (
        "kvorum-mvcc",
        &[
            "bytes",
            "crc32c",
            // Only `key_map` uses it, whose results do not depend on its random order.
            "hashbrown",
            "memmap2",
            "prost",
            "thiserror",
            "tracing",
        ],
    ),
    (
        "kvorum-member",
        &[
            "base64",
            "bcrypt",
            "bytes",
            "crc32c",
            "prost",
            "raft",
            "serde",
            "serde_json",
            "sha1",
            // The only logging interface that the raft crate supports.
            "slog",
            "thiserror",
            "tracing",
        ],
    ),
];

/// Returns one message per forbidden dependency.
pub(crate) fn forbidden_dependencies() -> Result<Vec<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--no-deps"])
        .current_dir(root())
        .output()
        .context("cannot run cargo metadata")?;
    ensure!(output.status.success(), "cargo metadata failed");
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata output has no `packages` array")?;
    let mut lines = Vec::new();
    for package in packages {
        let name = package["name"]
            .as_str()
            .context("a package in cargo metadata has no name")?;
        let Some((_, internal)) = ALLOWED.iter().find(|(known, _)| *known == name) else {
            lines.push(format!(
                "crate {name} is missing from the dependency allowlist (xtask/src/arrows.rs)"
            ));
            continue;
        };
        let external = ALLOWED_EXTERNAL
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, list)| list);
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            // Dev-dependencies are not part of the product.
            if dependency["kind"].as_str() == Some("dev") {
                continue;
            }
            let target = dependency["name"]
                .as_str()
                .context("a dependency in cargo metadata has no name")?;
            let is_internal = ALLOWED.iter().any(|(known, _)| *known == target);
            if is_internal && !internal.contains(&target) {
                lines.push(format!(
                    "crate {name} must not depend on {target} (see xtask/src/arrows.rs)"
                ));
            }
            if !is_internal && external.is_some_and(|list| !list.contains(&target)) {
                lines.push(format!(
                    "crate {name} must stay free of I/O, and its external dependency {target} is \
                     not on the allowlist in xtask/src/arrows.rs"
                ));
            }
        }
    }
    Ok(lines)
}
