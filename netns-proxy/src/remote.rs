//! Backends on other nodes: an [`Opener`] opens the stream to one, and this module moves the bytes.
//!
//! ```text
//! client ─socket─► this node ═ RemoteStream (encrypted, of some kind) ═► the backend's node ─socket─► backend
//! ```

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    os::fd::AsFd as _,
    pin::{Pin, pin},
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use rustix::net::{SendFlags, send};
use skiff_sys::net::is_at_urgent_mark;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

use crate::{
    batch::Batch,
    pump::shut_down_writes,
    relay::{ByteCounts, abort},
};

/// A stream to a backend on another node. Shutting it down is a half-close; dropping it before both
/// directions have ended is a reset, and an end that was no half-close of the other side must be read as an
/// error. Once read, an end is read again.
pub trait RemoteStream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Marks the next byte written as urgent. By default it is sent as ordinary data.
    fn mark_urgent(&mut self) {}

    /// Whether the last byte that was read is urgent.
    fn is_urgent(&self) -> bool {
        false
    }
}

/// A plain socket is the stream on a path that needs no encryption.
impl RemoteStream for TcpStream {}

/// A connection to a backend.
pub enum Connection {
    /// A socket, routed by the kernel.
    Socket(TcpStream),
    /// A stream that another node relays.
    Stream(Box<dyn RemoteStream>),
}

/// Opens streams to the backends of one other node.
pub trait Opener: Send + Sync {
    /// Connects to `backend` on behalf of `client`. Cancelled by dropping.
    ///
    /// # Errors
    /// As connect(2) on the other node: `ConnectionRefused` when the backend refused.
    fn open(&self, backend: SocketAddr, client: SocketAddr) -> BoxFuture<'_, io::Result<Connection>>;
}

/// One direction.
enum Direction {
    Copying,
    /// The destination had no room for these bytes yet. `is_urgent` is about the last one.
    Pending {
        batch: Batch,
        is_urgent: bool,
    },
    /// End of file is being passed on.
    Ending,
    Closed,
}

impl Direction {
    /// Returns the state after the destination has taken `written` bytes of `batch`.
    fn after_write(mut batch: Batch, written: usize, is_urgent: bool) -> Self {
        batch.consume(written);
        if batch.is_empty() {
            Self::Copying
        } else {
            Self::Pending { batch, is_urgent }
        }
    }
}

/// The part of a batch that a socket read leaves free. With the stream's headers, the data then still fits
/// one batch, and leaves no tiny remainder after the kernel's segments of almost 64 KiB.
const HEADROOM_BYTES: usize = 2048;

/// Steps of one direction before other tasks of the thread get their turn.
const ROUNDS: u32 = 4;

/// Moves bytes both ways until both directions have ended. When either end fails, the stream is reset, and so
/// is the socket when it is closed. An idle connection holds no buffer.
///
/// # Errors
/// The first failure of either end.
pub async fn relay(near: &TcpStream, mut far: Box<dyn RemoteStream>, moved: &ByteCounts) -> io::Result<()> {
    let mut forward = Direction::Copying;
    let mut back = Direction::Copying;
    // Urgent bytes stay in their place, where the mark tells them from the others.
    SockRef::from(near).set_out_of_band_inline(true)?;
    let mut failure = pin!(near.ready(Interest::ERROR));
    let outcome = poll_fn(|cx| {
        let one = poll_forward(cx, &mut forward, near, &mut far, &moved.forward)?;
        let other = poll_back(cx, &mut back, &mut far, near, &moved.back)?;
        if one.is_ready() && other.is_ready() {
            Poll::Ready(Ok(()))
        } else if one.is_ready() && failure.as_mut().poll(cx).is_ready() {
            // The socket is not read after its end of file, so no call would return its error while the
            // stream is silent.
            Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
        } else {
            Poll::Pending
        }
    })
    .await;
    if outcome.is_err() {
        abort(near);
    }
    outcome
}

fn write_far(cx: &mut Context<'_>, far: &mut Box<dyn RemoteStream>, bytes: &[u8]) -> io::Result<usize> {
    let mut written = 0;
    while written < bytes.len() {
        match Pin::new(&mut *far).poll_write(cx, &bytes[written..]) {
            Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
            Poll::Ready(Ok(count)) => written += count,
            Poll::Ready(Err(error)) => return Err(error),
            Poll::Pending => break,
        }
    }
    Ok(written)
}

/// From the socket to the stream. The stream may buffer: it is flushed whenever the socket has nothing more.
fn poll_forward(
    cx: &mut Context<'_>,
    state: &mut Direction,
    near: &TcpStream,
    far: &mut Box<dyn RemoteStream>,
    moved: &AtomicU64,
) -> Poll<io::Result<()>> {
    for _ in 0..ROUNDS {
        match state {
            Direction::Closed => return Poll::Ready(Ok(())),
            Direction::Ending => {
                ready!(Pin::new(&mut *far).poll_shutdown(cx))?;
                *state = Direction::Closed;
            }
            Direction::Pending { batch, .. } => {
                let written = write_far(cx, far, batch.bytes())?;
                moved.fetch_add(written as u64, Ordering::Relaxed);
                batch.consume(written);
                if !batch.is_empty() {
                    return Poll::Pending;
                }
                *state = Direction::Copying;
            }
            Direction::Copying => {
                let Poll::Ready(ready) = near.poll_read_ready(cx) else {
                    ready!(Pin::new(&mut *far).poll_flush(cx))?;
                    return Poll::Pending;
                };
                ready?;
                // A read ends before an urgent byte.
                let is_urgent = is_at_urgent_mark(near.as_fd())?;
                let mut batch = Batch::take();
                let room = batch.room();
                let most = if is_urgent { 1 } else { room.len() - HEADROOM_BYTES };
                match near.try_read(&mut room[..most]) {
                    Ok(0) => *state = Direction::Ending,
                    Ok(count) => {
                        batch.commit(count);
                        if is_urgent {
                            far.mark_urgent();
                        }
                        let written = write_far(cx, far, batch.bytes())?;
                        moved.fetch_add(written as u64, Ordering::Relaxed);
                        *state = Direction::after_write(batch, written, is_urgent);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Poll::Ready(Err(error)),
                }
            }
        }
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// Sends as much as fits. A trailing urgent byte is sent separately, after the others.
fn write_near(near: &TcpStream, bytes: &[u8], is_urgent: bool) -> io::Result<usize> {
    let (bytes, flags) = match bytes {
        [_] if is_urgent => (bytes, SendFlags::OOB),
        [ordinary @ .., _] if is_urgent => (ordinary, SendFlags::empty()),
        _ => (bytes, SendFlags::empty()),
    };
    let send = || Ok(send(near, bytes, flags | SendFlags::NOSIGNAL)?);
    match near.try_io(Interest::WRITABLE, send) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        outcome => outcome,
    }
}

/// Reads until the buffer is full or an urgent byte is reached: a stream delivers data in pieces, and each
/// would otherwise be a separate write. Ready without bytes means end of file; an error that follows bytes is
/// returned with them.
fn fill(
    cx: &mut Context<'_>,
    far: &mut Box<dyn RemoteStream>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<Option<io::Error>>> {
    while buffer.remaining() > 0 {
        let before = buffer.filled().len();
        match Pin::new(&mut *far).poll_read(cx, buffer) {
            Poll::Pending if before == 0 => return Poll::Pending,
            Poll::Ready(Err(error)) if before == 0 => return Poll::Ready(Err(error)),
            Poll::Ready(Err(error)) => return Poll::Ready(Ok(Some(error))),
            // Stop with the bytes so far. An end of file is not lost, because the next read sees it again.
            Poll::Pending => break,
            Poll::Ready(Ok(())) if buffer.filled().len() == before || far.is_urgent() => break,
            Poll::Ready(Ok(())) => {}
        }
    }
    Poll::Ready(Ok(None))
}

/// From the stream to the socket.
fn poll_back(
    cx: &mut Context<'_>,
    state: &mut Direction,
    far: &mut Box<dyn RemoteStream>,
    near: &TcpStream,
    moved: &AtomicU64,
) -> Poll<io::Result<()>> {
    for _ in 0..ROUNDS {
        match state {
            Direction::Closed => return Poll::Ready(Ok(())),
            Direction::Ending => {
                shut_down_writes(near)?;
                *state = Direction::Closed;
            }
            Direction::Pending { batch, is_urgent } => {
                ready!(near.poll_write_ready(cx))?;
                let written = write_near(near, batch.bytes(), *is_urgent)?;
                moved.fetch_add(written as u64, Ordering::Relaxed);
                batch.consume(written);
                if batch.is_empty() {
                    *state = Direction::Copying;
                }
            }
            Direction::Copying => {
                let mut batch = Batch::take();
                let mut buffer = ReadBuf::new(batch.room());
                let failure = ready!(fill(cx, far, &mut buffer))?;
                let count = buffer.filled().len();
                if count == 0 {
                    *state = Direction::Ending;
                    continue;
                }
                batch.commit(count);
                let is_urgent = far.is_urgent();
                let written = write_near(near, batch.bytes(), is_urgent)?;
                moved.fetch_add(written as u64, Ordering::Relaxed);
                if let Some(failure) = failure {
                    return Poll::Ready(Err(failure));
                }
                *state = Direction::after_write(batch, written, is_urgent);
            }
        }
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
        net::TcpListener,
        task::JoinHandle,
    };

    use super::*;

    impl RemoteStream for DuplexStream {}

    /// A client's socket, the other end of a remote stream with little room, and the relay between them.
    async fn relayed() -> (TcpStream, DuplexStream, JoinHandle<io::Result<()>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(to), listener.accept());
        let near = accepted.unwrap().0;
        let (far, other) = tokio::io::duplex(10_000);
        let task = tokio::spawn(async move { relay(&near, Box::new(far), &ByteCounts::default()).await });
        (client.unwrap(), other, task)
    }

    #[tokio::test]
    async fn bulk_both_ways_arrives_unchanged_through_a_stream_with_little_room() {
        let data: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
        let (client, other, task) = relayed().await;
        let near = client.into_split();
        let far = tokio::io::split(other);
        let (mut near_read, mut near_write) = near;
        let (mut far_read, mut far_write) = far;
        let mut to_far = Vec::new();
        let mut to_near = Vec::new();
        let sent = async {
            near_write.write_all(&data).await.unwrap();
            near_write.shutdown().await.unwrap();
        };
        let answered = async {
            far_write.write_all(&data).await.unwrap();
            far_write.shutdown().await.unwrap();
        };
        let (.., one, two) = tokio::join!(
            sent,
            answered,
            far_read.read_to_end(&mut to_far),
            near_read.read_to_end(&mut to_near)
        );
        assert_eq!((one.unwrap(), two.unwrap()), (data.len(), data.len()));
        assert!(to_far == data && to_near == data);
        task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_half_closed_connection_still_carries_the_answer() {
        let (mut client, mut other, task) = relayed().await;
        client.write_all(b"question").await.unwrap();
        client.shutdown().await.unwrap();
        let mut question = String::new();
        other.read_to_string(&mut question).await.unwrap();
        other.write_all(b"answer").await.unwrap();
        other.shutdown().await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!((question.as_str(), answer.as_str()), ("question", "answer"));
        task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_client_that_resets_drops_the_stream_and_a_broken_stream_resets_the_client() {
        let (client, mut other, task) = relayed().await;
        abort(&client);
        drop(client);
        task.await.unwrap().unwrap_err();
        assert_eq!(other.read(&mut [0; 8]).await.unwrap(), 0);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(to), listener.accept());
        let broken = broken_stream();
        relay(&accepted.unwrap().0, broken, &ByteCounts::default())
            .await
            .unwrap_err();
        let mut client = client.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'!');
        let error = client.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    }

    /// A stream whose other node went away after a byte.
    fn broken_stream() -> Box<dyn RemoteStream> {
        struct Broken {
            has_spoken: bool,
        }
        impl RemoteStream for Broken {}
        impl AsyncRead for Broken {
            fn poll_read(
                mut self: Pin<&mut Self>,
                _: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                if std::mem::replace(&mut self.has_spoken, true) {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                buffer.put_slice(b"!");
                Poll::Ready(Ok(()))
            }
        }
        impl AsyncWrite for Broken {
            fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
                Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
            }
            fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }
            fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }
        }
        Box::new(Broken { has_spoken: false })
    }
}
