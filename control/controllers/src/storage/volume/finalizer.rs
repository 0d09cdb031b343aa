//! The life cycle that both protection finalizers share.

use crate::machinery::{Cached, Client, Error, Key, Outcome, Queue, Wait};

/// Adds `finalizer` to a live object that lacks it, and removes it from a terminating object unless `user`
/// resolves to the description of something that uses the object.
pub async fn reconcile<T: Cached>(
    client: &Client,
    queue: &Queue<Key>,
    object: &T,
    finalizer: &str,
    user: impl Future<Output = Result<Option<String>, Error>>,
) -> Outcome {
    let mut new = object.clone();
    match (object.has_finalizer(finalizer), object.is_terminating()) {
        // Admission adds it to new objects; this one was stored by an older release, or an update dropped it.
        (false, false) => new.set_finalizer(finalizer, true),
        (true, true) => {
            if let Some(user) = user.await? {
                client.note_wait(queue, &object.key(), object, Some(Wait::for_deletion(&user)));
                return Ok(None);
            }
            new.set_finalizer(finalizer, false);
        }
        _ => return Ok(None),
    }
    client.patch_if_exists(object, &new, "").await?;
    Ok(None)
}
