//! Retries a write that conflicts with another client's.

use std::sync::Arc;

use crate::machinery::{Cached, Client, Error};

/// Conflicts after which a write is given up.
const MAX_CONFLICTS: usize = 5;

/// Applies `change` to the current version of `object` and writes the difference.
///
/// Returns `false`, having written nothing, if the object is gone or replaced or if `change` returns `None`.
pub async fn modify<T: Cached>(
    client: &Client,
    object: &T,
    subresource: &str,
    change: impl Fn(&T) -> Option<T>,
) -> Result<bool, Error> {
    let mut current: Option<Arc<T>> = T::cache(&client.caches).get_key(&object.key());
    let mut conflicts = 0;
    loop {
        let Some(old) = current.filter(|current| current.uid() == object.uid()) else {
            return Ok(false);
        };
        let Some(new) = change(&old) else {
            return Ok(false);
        };
        match client.patch(&*old, &new, subresource).await {
            Ok(_) => return Ok(true),
            Err(error) if error.is_not_found() => return Ok(false),
            Err(error) if error.is_conflict() && conflicts < MAX_CONFLICTS => conflicts += 1,
            Err(error) => return Err(error),
        }
        current = client.live(object.namespace(), object.name()).await?;
    }
}
