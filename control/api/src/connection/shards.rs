//! The threads that serve connections. Each has a runtime of its own and keeps a connection from its
//! handshake to its end.
//!
//! A work-stealing runtime wakes a second worker whenever a task becomes ready, in case there are more. For a
//! client that waits for each response there are none, and the wakeups cost a tenth of its request's CPU
//! time.
//!
//! The price is that a shard's connections wait for each other. So work that grows with the cluster is done
//! [`Shards::aside`].

use std::{io, num::NonZeroUsize, panic, sync::Arc, thread};

use tokio::runtime::{Builder, Handle};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The most shards. All writes go to one log, which a few shards saturate, and each thread costs memory.
const MAX_SHARDS: usize = 4;
/// A shard alternates between the tasks that its sockets have woken, and those that other threads have woken.
///
/// The latter are requests under way, which have got their seats or whose write is committed. By default
/// tokio gives them one turn in 31. An overloaded shard would then spend its time on refusing new requests,
/// while those that hold the seats never finish.
const REMOTE_TASK_INTERVAL: u32 = 2;

/// A thread for each processor, and the runtime that the rest of the server shares.
pub(crate) struct Shards {
    /// Each connection holds a reference: their count is the shard's load.
    shards: Vec<Arc<Handle>>,
    shared: Handle,
}

impl Shards {
    /// Starts the threads, which drop their tasks and end at `end`. The caller's runtime is the shared one.
    ///
    /// # Errors
    /// When a thread or file descriptor cannot be created.
    pub fn start(end: &CancellationToken) -> io::Result<Self> {
        // One shard works on any machine.
        let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self::with(processors.min(MAX_SHARDS), end)
    }

    fn with(count: usize, end: &CancellationToken) -> io::Result<Self> {
        let shards = (0..count).map(|number| start_shard(number, end.clone()).map(Arc::new));
        Ok(Self {
            shards: shards.collect::<io::Result<_>>()?,
            shared: Handle::current(),
        })
    }

    /// Runs a connection on the shard that has the fewest. Its socket must be registered by the future, not
    /// before.
    #[expect(
        clippy::disallowed_methods,
        reason = "the other end of the connection sees the task die"
    )]
    pub fn serve(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let least = self.shards.iter().min_by_key(|shard| Arc::strong_count(shard));
        let shard = least.expect("there is one at least");
        // Boxed, or the task would have room for it twice: as it is captured, and as it is awaited.
        let load = shard.clone();
        let connection = Box::pin(connection);
        shard.spawn(async move {
            connection.await;
            drop(load);
        });
    }

    /// Runs `work` on the shared runtime, and aborts it if this future is dropped. Returns `None` if that
    /// runtime has ended.
    ///
    /// # Panics
    /// When `work` does.
    pub async fn aside<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        run_on(&self.shared, work).await
    }
}

/// Runs `work` as [`Shards::aside`] does, but on any runtime.
#[expect(clippy::disallowed_methods, reason = "the caller awaits the task")]
pub(crate) async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    match AbortOnDropHandle::new(runtime.spawn(work)).await {
        Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
        done => done.ok(),
    }
}

#[expect(clippy::disallowed_methods, reason = "the thread only hosts a runtime")]
fn start_shard(number: usize, end: CancellationToken) -> io::Result<Handle> {
    // The runtime is built on its own thread. Otherwise a failed spawn would drop it here, inside another
    // runtime, which is not allowed.
    let (sender, receiver) = std::sync::mpsc::channel();
    let build = || {
        Builder::new_current_thread()
            .global_queue_interval(REMOTE_TASK_INTERVAL)
            .enable_all()
            .build()
    };
    let run = move || match build() {
        Ok(runtime) => {
            let _ = sender.send(Ok(runtime.handle().clone()));
            runtime.block_on(end.cancelled());
        }
        Err(error) => {
            let _ = sender.send(Err(error));
        }
    };
    thread::Builder::new().name(format!("api-{number}")).spawn(run)?;
    receiver.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn connections_are_spread_evenly_and_dropped_at_the_end() {
        let end = CancellationToken::new();
        let shards = Shards::with(2, &end).unwrap();
        let (sender, mut receiver) = mpsc::unbounded_channel();
        for expected in ["api-0", "api-1", "api-0", "api-1"] {
            let sender = sender.clone();
            shards.serve(async move {
                sender.send(thread::current().name().unwrap().to_owned()).unwrap();
                pending().await
            });
            assert_eq!(receiver.recv().await.unwrap(), expected);
        }
        drop(sender);
        end.cancel();
        assert_eq!(receiver.recv().await, None);
    }

    #[tokio::test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn tasks_from_other_threads_get_half_the_turns_of_a_busy_shard() {
        const TASKS: usize = 100;
        let end = CancellationToken::new();
        let shards = Shards::with(1, &end).unwrap();
        let _end = end.drop_guard();
        let (turns, mut order) = mpsc::unbounded_channel();
        let task = move |origin: &'static str| {
            let turns = turns.clone();
            async move { turns.send(origin).unwrap() }
        };
        let (release, released) = std::sync::mpsc::channel();
        let local_task = task.clone();
        shards.serve(async move {
            for _ in 0..TASKS {
                tokio::spawn(local_task("local"));
            }
            // The shard is blocked until both of its queues are full.
            released.recv().unwrap();
        });
        for _ in 0..TASKS {
            shards.serve(task("remote"));
        }
        release.send(()).unwrap();
        let mut origins = Vec::new();
        while origins.len() < 2 * TASKS {
            origins.push(order.recv().await.unwrap());
        }
        let remote = origins[..TASKS].iter().filter(|origin| **origin == "remote");
        assert_eq!(remote.count(), TASKS / 2, "{origins:?}");
    }

    #[tokio::test]
    async fn work_that_is_done_aside_holds_up_no_other_connection() {
        let end = CancellationToken::new();
        let shards = Arc::new(Shards::with(1, &end).unwrap());
        let _end = end.drop_guard();
        let (begin, begun) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel();
        let (finish, finished) = oneshot::channel();
        let long = async move {
            begin.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(60))
        };
        let same = shards.clone();
        shards.serve(async move { finish.send(same.aside(long).await).unwrap() });
        shards.serve(async move {
            begun.await.unwrap();
            release.send(()).unwrap();
        });
        assert_eq!(finished.await.unwrap(), Some(Ok(())));
    }
}
