//! Cache listeners that map changes to queue keys, shared by several controllers.

use std::sync::Arc;

use k8s_openapi::{
    api::{apps::v1::ControllerRevision, core::v1::Pod},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};

use super::{Cached, Caches, Key, Queue, history::Revisioned, selector};

/// Queues the key of each object of a kind that changes or is deleted.
pub fn own_keys<T: Cached>(caches: &Caches, queue: &Arc<Queue<Key>>) {
    let queue = queue.clone();
    T::cache(caches).listen(move |old, new| {
        if let Some(object) = new.or(old) {
            queue.add(object.key());
        }
    });
}

/// Returns a new queue with the listener of [`own_keys`].
pub fn queue<T: Cached>(caches: &Caches) -> Arc<Queue<Key>> {
    let queue = Arc::default();
    own_keys::<T>(caches, &queue);
    queue
}

/// Queues the controlling parent of each child that changes or is deleted. For a child without a controller,
/// queues the parents in its namespace that select it, since they may adopt it.
pub fn keys_of_parents<P: Cached, C: Cached>(
    caches: &Arc<Caches>,
    queue: &Arc<Queue<Key>>,
    selector_of: fn(&P) -> &LabelSelector,
) {
    keys_of_selecting_parents::<P, C>(caches, queue, move |parent, labels| {
        selector::matches(selector_of(parent), labels)
    });
}

/// [`keys_of_parents`] with a predicate in place of a LabelSelector.
pub fn keys_of_selecting_parents<P: Cached, C: Cached>(
    caches: &Arc<Caches>,
    queue: &Arc<Queue<Key>>,
    selects: impl Fn(&P, &selector::Labels) -> bool + Send + Sync + 'static,
) {
    let queue = queue.clone();
    caches.listen::<C>(move |caches, old, new| {
        for child in [old, new].into_iter().flatten() {
            match child.controller() {
                Some(owner) if owner.kind == P::KIND => queue.add(Key::new(child.namespace(), &owner.name)),
                Some(_) => {}
                None => {
                    let parents = P::cache(caches).in_namespace(child.namespace());
                    let fitting = parents.iter().filter(|p| selects(p, child.labels()));
                    fitting.for_each(|p| queue.add(p.key()));
                }
            }
        }
    });
}

/// Returns the queue of a StatefulSet's or DaemonSet's controller, which gets the key of each set that
/// changes, or whose pods or revisions do.
pub fn revisioned<T: Revisioned>(caches: &Arc<Caches>) -> Arc<Queue<Key>> {
    let queue = queue::<T>(caches);
    keys_of_parents::<T, Pod>(caches, &queue, T::selector);
    keys_of_parents::<T, ControllerRevision>(caches, &queue, T::selector);
    queue
}

/// Queues the keys that `keys` derives from each change of an object, given its state before and after.
pub fn related<T: Cached>(
    caches: &Arc<Caches>,
    queue: &Arc<Queue<Key>>,
    keys: fn(&Caches, Option<&T>, Option<&T>) -> Vec<Key>,
) {
    let queue = queue.clone();
    caches.listen::<T>(move |caches, old, new| {
        let keys = keys(caches, old.map(Arc::as_ref), new.map(Arc::as_ref));
        keys.into_iter().for_each(|key| queue.add(key));
    });
}
