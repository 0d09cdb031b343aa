//! Node tunnels: `GET /skiff/v1/nodes/{name}/tunnel`, `Upgrade: skiff-tunnel/1`. After the 101 both sides
//! speak yamux, and the server opens the streams. A node may briefly hold several tunnels, because it dials a
//! new one before it closes the old one; the newest is used. A node whose address has changed takes some
//! seconds to redial, and its old tunnel is silently dead meanwhile, so a request for a stream waits for the
//! new one.

use std::{
    collections::HashMap,
    future::poll_fn,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{Notify, Semaphore, mpsc, oneshot},
    time::Instant,
};
use tokio_util::{compat::FuturesAsyncReadCompatExt, io::InspectReader, sync::CancellationToken};

use crate::{
    members::{BoxStream, Duplex},
    status::Status,
};

/// The most streams in a tunnel. yamux ends a connection that exceeds its own limit, which is 1,024 in
/// agents.
const MAX_STREAMS: usize = 896;

/// Returns the yamux settings of the server's end. yamux counts dropped streams until it is polled again, so
/// its limit is above [`MAX_STREAMS`].
pub(crate) fn settings() -> yamux::Config {
    let mut settings = yamux::Config::default();
    settings.set_max_num_streams(2 * MAX_STREAMS);
    settings.set_split_send_size(skiff_http::bulk::FRAME_BYTES);
    settings
}

/// Makes a stream keep `guard`, such as a permit, until it is dropped.
pub(crate) fn holding(stream: impl Duplex + 'static, guard: impl Send + Unpin + 'static) -> impl Duplex {
    InspectReader::new(stream, move |_| {
        let _moved_in = &guard;
    })
}

/// Spawns a task that serves one stream, and ends with it.
#[expect(
    clippy::disallowed_methods,
    reason = "the other end of the connection sees the task die"
)]
pub(crate) fn spawn_for_stream(task: impl Future<Output: Send + 'static> + Send + 'static) {
    tokio::spawn(task);
}

type StreamRequest = oneshot::Sender<Result<yamux::Stream, yamux::ConnectionError>>;

/// A tunnel is assumed to be alive for this long after the node's last answer.
const LIVENESS_TTL: Duration = Duration::from_secs(1);

/// The time for a node to prove that it is alive, or to dial a new tunnel.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);

/// A live tunnel.
#[derive(Clone)]
struct Tunnel {
    id: u64,
    /// Sends requests for streams to the task that drives the tunnel.
    requests: mpsc::Sender<StreamRequest>,
    /// When its node answered last.
    heard: Arc<Mutex<Instant>>,
    /// The permits for the tunnel's streams.
    room: Arc<Semaphore>,
}

impl Tunnel {
    /// Opens a stream to the node; `None` when the tunnel is full or closed, or the node does not answer.
    async fn open(&self) -> Option<BoxStream> {
        if self.heard.lock().elapsed() > LIVENESS_TTL {
            let answers = tokio::time::timeout(LIVENESS_TIMEOUT, self.answers()).await;
            if answers != Ok(Some(())) {
                return None;
            }
            *self.heard.lock() = Instant::now();
        }
        self.stream().await
    }

    async fn answers(&self) -> Option<()> {
        let mut stream = self.stream().await?;
        let question = b"GET /healthz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        stream.write_all(question).await.ok()?;
        stream.read_exact(&mut [0]).await.ok().map(drop)
    }

    async fn stream(&self) -> Option<BoxStream> {
        let permit = self.room.clone().try_acquire_owned().ok()?;
        let (reply, answer) = oneshot::channel();
        self.requests.send(reply).await.ok()?;
        Some(Box::new(holding(answer.await.ok()?.ok()?.compat(), permit)))
    }
}

/// The live tunnels.
#[derive(Default)]
pub(crate) struct Tunnels {
    by_node: Mutex<HashMap<String, Vec<Tunnel>>>,
    next: AtomicU64,
    added: Notify,
}

impl Tunnels {
    /// Opens a stream to a node.
    ///
    /// # Errors
    /// 503 when the node has no tunnel here, has too many streams, or does not answer.
    pub(crate) async fn open(&self, node: &str) -> Result<BoxStream, Status> {
        let gone = || Status::unavailable(format!("node \"{node}\" is not connected to this server"));
        loop {
            let mut added = pin!(self.added.notified());
            added.as_mut().enable();
            let tunnels = self.by_node.lock().get(node).cloned().ok_or_else(gone)?;
            let newest_first = async {
                for tunnel in tunnels.iter().rev() {
                    if let Some(stream) = tunnel.open().await {
                        return Some(stream);
                    }
                }
                None
            };
            tokio::select! {
                biased;
                stream = newest_first => return stream.ok_or_else(|| {
                    if tunnels.iter().any(|tunnel| tunnel.room.available_permits() == 0) {
                        return Status::unavailable(format!("node \"{node}\" has too many streams"));
                    }
                    gone()
                }),
                () = added => {}
            }
        }
    }

    pub(crate) fn add(&self, node: &str) -> (u64, mpsc::Receiver<StreamRequest>) {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (requests, receiver) = mpsc::channel(16);
        let tunnel = Tunnel {
            id,
            requests,
            heard: Arc::new(Mutex::new(Instant::now())),
            room: Arc::new(Semaphore::new(MAX_STREAMS)),
        };
        self.by_node
            .lock()
            .entry(node.to_owned())
            .or_default()
            .push(tunnel);
        self.added.notify_waiters();
        (id, receiver)
    }

    pub(crate) fn remove(&self, node: &str, id: u64) {
        let mut tunnels = self.by_node.lock();
        if let Some(list) = tunnels.get_mut(node) {
            list.retain(|tunnel| tunnel.id != id);
            if list.is_empty() {
                tunnels.remove(node);
            }
        }
    }
}

/// Runs a connection: nothing moves on its streams unless it is polled.
pub(crate) async fn drive<T>(
    mut connection: yamux::Connection<T>,
    mut requests: mpsc::Receiver<StreamRequest>,
    stop: &CancellationToken,
) where
    T: futures::AsyncRead + futures::AsyncWrite + Unpin,
{
    let mut waiting: Option<StreamRequest> = None;
    let run = poll_fn(|cx| {
        loop {
            if waiting.is_none()
                && let Poll::Ready(Some(request)) = requests.poll_recv(cx)
            {
                waiting = Some(request);
            }
            if waiting.is_some()
                && let Poll::Ready(opened) = connection.poll_new_outbound(cx)
            {
                if let Some(reply) = waiting.take() {
                    // If the requester is gone, the stream is dropped here.
                    let _ = reply.send(opened);
                }
                continue;
            }
            match connection.poll_next_inbound(cx) {
                // Nodes open no streams: one that does is refused by dropping it.
                Poll::Ready(Some(Ok(_))) => {}
                Poll::Ready(Some(Err(error))) => {
                    tracing::debug!(%error, "a tunnel ended");
                    return Poll::Ready(());
                }
                Poll::Ready(None) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
    });
    stop.run_until_cancelled(run).await;
    if stop.is_cancelled() {
        // The server is stopping, so a failed close only drops the connection.
        let _ = poll_fn(|cx| connection.poll_close(cx)).await;
    }
}
