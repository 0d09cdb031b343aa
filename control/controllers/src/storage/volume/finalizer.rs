//! The life cycle that both protection finalizers share.

use crate::machinery::{Cached, Client, Error, Outcome};

/// Adds `finalizer` to a live object that lacks it, and removes it from a terminating object unless `in_use`
/// resolves to true.
pub async fn reconcile<T: Cached>(
    client: &Client,
    object: &T,
    finalizer: &str,
    in_use: impl Future<Output = Result<bool, Error>>,
) -> Outcome {
    let mut new = object.clone();
    let finalizers = new.metadata_mut().finalizers.get_or_insert_default();
    match (finalizers.iter().any(|f| f == finalizer), object.is_terminating()) {
        // Admission adds it to new objects; this one was stored by an older release, or an update dropped it.
        (false, false) => finalizers.push(finalizer.to_owned()),
        (true, true) if !in_use.await? => finalizers.retain(|f| f != finalizer),
        _ => return Ok(None),
    }
    client.patch_if_exists(object, &new, "").await?;
    Ok(None)
}
