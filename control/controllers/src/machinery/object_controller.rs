//! A controller that reconciles the objects of one kind, and has nothing to do for a deleted one.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};

use super::{Cached, Client, Controller, Key, Outcome, Queue, Worker};

/// The client and the queue of an [`ObjectController`].
pub struct Context {
    pub client: Client,
    pub queue: Arc<Queue<Key>>,
}

type Reconcile<T> = dyn Fn(Arc<Context>, Arc<T>) -> BoxFuture<'static, Outcome> + Send + Sync;

/// Calls a function with the cached object of each queued key. A resync queues all objects of the kind.
pub struct ObjectController<T> {
    context: Arc<Context>,
    parallel: usize,
    reconcile: Box<Reconcile<T>>,
}

impl<T: Cached> ObjectController<T> {
    /// Creates a controller that reconciles up to `parallel` keys of `queue` at a time.
    pub fn new<F: Future<Output = Outcome> + Send + 'static>(
        client: Client,
        queue: Arc<Queue<Key>>,
        parallel: usize,
        reconcile: impl Fn(Arc<Context>, Arc<T>) -> F + Send + Sync + 'static,
    ) -> Self {
        Self {
            context: Arc::new(Context { client, queue }),
            parallel,
            reconcile: Box::new(move |context, object| reconcile(context, object).boxed()),
        }
    }
}

impl<T: Cached> Controller for ObjectController<T> {
    async fn run(&self, worker: &Worker) {
        let Context { client, queue } = &*self.context;
        let cache = T::cache(&client.caches);
        let reconcile = |key: Key| async move {
            match cache.get_key(&key) {
                Some(object) => (self.reconcile)(self.context.clone(), object).await,
                None => Ok(None),
            }
        };
        worker
            .process(queue, self.parallel, || cache.keys(), reconcile)
            .await;
    }
}
