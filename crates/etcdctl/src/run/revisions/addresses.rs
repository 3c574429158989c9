//! Reads, checks and reserves the addresses of the Services that an `undo` writes.

use kvorum_cli::CommandError;
use kvorum_client::{Client, Error, KeyRange, RangeAt, Txn, compare_mod_revision};
use kvorum_kubernetes::Root;
use kvorum_kubernetes::undo::{AddressBook, Bitmap, WrittenServices};
use kvorum_proto::etcdserverpb::PutRequest;
use kvorum_proto::etcdserverpb::compare::CompareResult;

use super::object_rules::unless_denied;
use crate::failure::from_client_error;
use crate::output::columns::escape;

/// How often an API server may change a bitmap between our read and our write.
const LOST_RACES_MAX: usize = 50;

pub(super) async fn read_addresses(state: &RangeAt, root: &Root) -> Result<AddressBook, Error> {
    let mut book = AddressBook::default();
    for prefix in AddressBook::prefixes(root) {
        let mut pages = state.with_range(KeyRange::prefix(prefix)).into_pages();
        while let Some(page) = pages.next().await? {
            for pair in page {
                book.add(root, &pair.key, &pair.value, pair.mod_revision);
            }
        }
    }
    Ok(book)
}

/// Returns `false` if an API server has allocated or released an address since the bitmaps were read.
pub(super) async fn write_bitmaps(client: &Client, bitmaps: Vec<Bitmap>) -> Result<bool, Error> {
    if bitmaps.is_empty() {
        return Ok(true);
    }
    let mut txn = Txn::new();
    for Bitmap {
        key,
        value,
        revision,
    } in bitmaps
    {
        let put = PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        };
        txn = txn
            .when(compare_mod_revision(
                put.key.clone(),
                CompareResult::Equal,
                revision,
            ))
            .and_then(put);
    }
    Ok(client.txn(&txn.build()).await?.succeeded)
}

/// Fails if a plain undo would give an address to a second Service.
pub(super) async fn check_addresses(
    services: &WrittenServices,
    base: &RangeAt,
) -> Result<(), CommandError> {
    for root in services.roots() {
        let book = unless_denied(read_addresses(base, root).await).map_err(from_client_error)?;
        if let Some((key, address, rival)) = services.conflict(root, &book) {
            return Err(CommandError::error(format!(
                "the {address} of {} now belongs to {}\n\
                 Nothing was written. Delete that Service and create it again after the undo, or select other keys.",
                escape(key),
                escape(rival)
            )));
        }
    }
    Ok(())
}

/// This follows the writes of a plain undo, which may themselves revert the bitmaps.
pub(super) async fn reserve_addresses(
    services: &WrittenServices,
    client: &Client,
) -> Result<(), CommandError> {
    for root in services.roots() {
        let reserve = async {
            for _ in 0..LOST_RACES_MAX {
                let now =
                    RangeAt::open(client, KeyRange::prefix(root.as_bytes().to_vec()), 0).await?;
                let book = read_addresses(&now, root).await?;
                if write_bitmaps(client, services.reservations(root, &book)).await? {
                    return Ok(());
                }
            }
            Err(Error::Protocol("the API server keeps allocating addresses"))
        };
        unless_denied(reserve.await).map_err(|error| {
            let mut failure = from_client_error(error);
            failure.text += "\nThe keys are written. Create no Service for three minutes, until Kubernetes has noticed their addresses.";
            failure
        })?;
    }
    Ok(())
}
