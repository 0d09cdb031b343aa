//! The thread for work that must not wait for pods: the API connection, the probes of servers, the lease and
//! the writing of Events.
//!
//! One request passes through several tasks and sockets. On a runtime that is busy with a burst of pods, each
//! of these steps waits behind all runnable tasks, and a round trip of milliseconds takes seconds.

use std::{future::pending, io};

use skiff_tasks::Tasks;
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// Starts the thread, and returns its runtime, whose tasks must neither block nor compute for long. The
/// thread ends with the caller's runtime, so an agent that retires makes no more requests.
///
/// # Errors
/// The thread or its file descriptors cannot be created.
pub(crate) async fn start(tasks: &Tasks) -> io::Result<Handle> {
    let (report, started) = oneshot::channel();
    let (alive, ended) = oneshot::channel::<()>();
    tasks.spawn(async move {
        let _alive = alive;
        pending().await
    });
    // A report fails only if the caller has been cancelled.
    tasks.spawn_essential_thread("api-client", move || {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = report.send(Ok(runtime.handle().clone()));
                let _ = runtime.block_on(ended);
                runtime.shutdown_background();
            }
            Err(error) => {
                let _ = report.send(Err(error));
            }
        }
    })?;
    started.await.map_err(io::Error::other)?
}
