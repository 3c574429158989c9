//! Digests, by which a run recognizes the files and values of an earlier one.

use std::io::{self, BufRead};

use aws_lc_rs::digest::{Context, SHA256};
use serde::Serialize;

/// The SHA-256 of all that `content` yields, in hexadecimal.
pub(super) fn digest(mut content: impl BufRead) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    while let part @ [_, ..] = content.fill_buf()? {
        context.update(part);
        let bytes = part.len();
        content.consume(bytes);
    }
    Ok(context
        .finish()
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect())
}

/// A short digest of any value, to compare it with later ones.
pub(super) fn fingerprint(value: impl Serialize) -> String {
    let text = serde_json::to_vec(&value).expect("the callers pass plain data");
    digest(&text[..]).expect("memory is readable")[..16].to_owned()
}
