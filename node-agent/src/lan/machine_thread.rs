//! The thread that stays on the machine when a server or agent enters a node with a loopback of its own. It
//! carries the requests for outside services on the machine's loopback, such as a registry.
//!
//! If the node refuses a connection of `lib/http` to a loopback address, this thread sends the request again.
//! A packet mark or a source address could not single these requests out, because pods can set those too.

use std::{future, io, sync::mpsc, thread};

use tokio::runtime::{Builder, Handle};

/// Starts the thread in the caller's network namespace, to which an ordinary user cannot return later.
pub(super) fn start() -> io::Result<()> {
    let (sender, started) = mpsc::channel::<io::Result<Handle>>();
    thread::Builder::new().name("machine".into()).spawn(move || {
        // The caller waits for this one message, so sending cannot fail.
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(future::pending::<()>());
            }
            Err(error) => {
                let _ = sender.send(Err(error));
            }
        }
    })?;
    let runtime = started.recv().map_err(io::Error::other)??;
    skiff_http::outside::reach_machine_through(runtime);
    Ok(())
}
