//! Reads and discards the output of a pod's commands that nobody receives. Closing a pipe instead would end
//! its writers with SIGPIPE, such as a daemon that a hook or `kubectl exec` has started.

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use skiff_socket::budget::{DESCRIPTORS, Holder, Pool};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    sync::{Mutex, Semaphore},
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// The most pipes of one pod that are kept open.
const MAX_PIPES: usize = 64;
/// The size of one read, which is the default capacity of a pipe.
const CHUNK_BYTES: usize = 64 << 10;
/// The pause between two reads for one pod. A faster writer blocks, and so takes neither its own CPU time nor
/// the agent's.
const PAUSE: Duration = Duration::from_millis(10);

/// Discards output for one pod. Dropping it closes all pipes.
#[derive(Debug)]
pub(crate) struct Discarder {
    slots: Arc<Semaphore>,
    /// Held during a read and the pause after it.
    reading: Arc<Mutex<()>>,
    closed: CancellationToken,
}

impl Default for Discarder {
    fn default() -> Self {
        Self {
            slots: Arc::new(Semaphore::new(MAX_PIPES)),
            reading: Arc::default(),
            closed: CancellationToken::new(),
        }
    }
}

impl Discarder {
    /// Reads a pipe until its last writer has closed it. Closes the pipe at once if the pod or its namespace
    /// has too many open.
    pub fn take(&self, namespace: &str, mut pipe: impl AsyncRead + Send + Unpin + 'static) {
        let slot = Arc::clone(&self.slots).try_acquire_owned();
        let permit = DESCRIPTORS.take(Pool::Streams, Holder::namespace_of(namespace), 1);
        let (Ok(slot), Ok(permit)) = (slot, permit) else {
            debug!(
                namespace,
                "closing the output of a command, because too many are open"
            );
            return;
        };
        let reading = Arc::clone(&self.reading);
        let discard = async move {
            let _held = (slot, permit);
            // A silent pipe waits for its first byte, and so holds neither the lock nor a buffer.
            while let Ok(1..) = pipe.read(&mut [0]).await {
                let _guard = reading.lock().await;
                // The next read finds the end or an error again.
                let _ = pipe.read(&mut vec![0; CHUNK_BYTES]).now_or_never();
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::spawn(self.closed.clone().run_until_cancelled_owned(discard));
    }
}

impl Drop for Discarder {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncWriteExt as _, DuplexStream, duplex},
        time::Instant,
    };

    use super::*;

    fn writer(discarder: &Discarder) -> DuplexStream {
        let (writer, reader) = duplex(CHUNK_BYTES);
        discarder.take("n", reader);
        writer
    }

    #[tokio::test(start_paused = true)]
    async fn the_writers_of_a_pod_share_one_pace() {
        let discarder = Discarder::default();
        let mut first = writer(&discarder);
        let mut second = writer(&discarder);
        let output = vec![0; 50 * CHUNK_BYTES];
        let start = Instant::now();
        tokio::try_join!(first.write_all(&output), second.write_all(&output)).unwrap();
        let took = start.elapsed();
        assert!((90 * PAUSE..110 * PAUSE).contains(&took), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn pipes_are_bounded_and_close_with_their_writer_or_their_pod() {
        let discarder = Discarder::default();
        let mut writers: Vec<_> = (0..MAX_PIPES).map(|_| writer(&discarder)).collect();
        writer(&discarder).write_all(b"x").await.unwrap_err();
        writers.clear();
        drop(discarder.slots.acquire().await);
        let mut later = writer(&discarder);
        later.write_all(b"x").await.unwrap();
        drop(discarder);
        later.write_all(&vec![0; 4 * CHUNK_BYTES]).await.unwrap_err();
    }
}
