//! Deletes objects.

use std::io;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use object_store::ObjectStore;
use object_store::path::Path;

use crate::failure::describe_error;

/// Accepts that another member was faster.
pub(crate) async fn delete_paths(store: &Arc<dyn ObjectStore>, paths: Vec<Path>) -> io::Result<()> {
    let mut results = store.delete_stream(stream::iter(paths).map(Ok).boxed());
    while let Some(result) = results.next().await {
        match result {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(describe_error(error)),
        }
    }
    Ok(())
}
