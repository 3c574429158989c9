//! Keeps every `undo` from writing values that the API server may be unable to decrypt.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_cli::CommandError;
use kvorum_client::{Error, KeyRange, RangeAt};
use kvorum_kubernetes::undo::{KindStorage, Readability, Unreadable};

use super::object_rules::unless_denied;
use crate::failure::from_client_error;
use crate::output::columns::escape;

const CONCURRENT_KINDS: usize = 16;

/// Fails if a value is stored in a way that the `present` does not use for its kind any more.
pub(super) async fn check_readability(
    values: Readability,
    present: &RangeAt,
) -> Result<(), CommandError> {
    let checks = stream::iter(values.into_kinds()).map(async |(prefix, mut kind)| {
        let current = present.with_range(KeyRange::prefix(prefix.clone()));
        unless_denied(show_values(current, &mut kind).await).map_err(from_client_error)?;
        let Some(Unreadable { key, old, current }) = kind.unreadable() else {
            return Ok(());
        };
        let [key, old, current, prefix] = [key, old.as_bytes(), current.as_bytes(), &prefix].map(escape);
        Err(CommandError::error(format!(
            "{key} was {old}, but its kind is now {current}\n\
             An API server that cannot read one object cannot list any of its kind, so nothing was written.\n\
             Make the old provider or key the first in its EncryptionConfiguration, create one object of this kind, and run this undo again.\n\
             Or create these objects anew. An undo of a namespace or CRD leaves them out with --except {prefix}"
        )))
    });
    checks.buffered(CONCURRENT_KINDS).try_collect().await
}

/// The first page is usually enough.
async fn show_values(current: RangeAt, kind: &mut KindStorage) -> Result<(), Error> {
    let mut pages = current.into_pages();
    while let Some(page) = pages.next().await? {
        if !page.iter().all(|pair| kind.see(&pair.value)) {
            break;
        }
    }
    Ok(())
}
