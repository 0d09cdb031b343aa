//! Moves bytes both ways between two tokio TCP streams, with no buffer for an idle connection. It drives the
//! state machine of `pump` with the runtime's events. A reset is passed on as a reset.

use std::{
    future::poll_fn,
    io,
    os::fd::AsFd,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    time::Timespec,
};
use tokio::{io::Interest, net::TcpStream};

pub use crate::pump::with_scratch;
use crate::pump::{Direction, End, Progress, Readiness};

/// The connect timeout when there is no other destination to try. TCP sends five SYNs in that time.
pub const MAX_CONNECT_TIME: Duration = Duration::from_secs(20);

/// Bytes moved so far, readable while the relay runs.
#[derive(Debug, Default)]
pub struct ByteCounts {
    /// From the first stream to the second.
    pub forward: AtomicU64,
    /// From the second to the first.
    pub back: AtomicU64,
}

/// Makes closing `stream` send a reset instead of an orderly end.
pub fn abort(stream: &impl AsFd) {
    // If the option is refused, the stream still ends, only without a reset.
    let _ = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

/// Whether `stream` has ended both ways, as by a reset of its other side.
pub(crate) fn has_hung_up(stream: &impl AsFd) -> bool {
    now(stream, PollFlags::empty()).contains(PollFlags::HUP)
}

/// Polls which of the `asked` events a stream is ready for.
fn now(stream: &impl AsFd, asked: PollFlags) -> PollFlags {
    let mut socket = [PollFd::new(stream, asked)];
    match poll(&mut socket, Some(&Timespec::default())) {
        Ok(_) => socket[0].revents(),
        // A poll that does not wait fails only for lack of memory or by a signal, and then reports no event.
        Err(_) => PollFlags::empty(),
    }
}

/// A stream with its unconsumed readiness.
struct WatchedStream<'a> {
    stream: &'a TcpStream,
    ready: Readiness,
}

impl<'a> WatchedStream<'a> {
    fn new(stream: &'a TcpStream) -> Self {
        Self {
            stream,
            ready: Self::unknown(),
        }
    }

    /// Returns the readiness that forces a poll of the runtime.
    fn unknown() -> Readiness {
        Readiness {
            readable: false,
            writable: false,
            ending: true,
            urgent: false,
        }
    }

    /// Takes the runtime's readiness and registers a waker for the rest. Returns whether anything is newly
    /// ready.
    fn refresh(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut news = false;
        if !self.ready.readable && self.stream.poll_read_ready(cx)?.is_ready() {
            self.ready.readable = true;
            news = true;
        }
        if !self.ready.writable && self.stream.poll_write_ready(cx)?.is_ready() {
            self.ready.writable = true;
            news = true;
        }
        Ok(news)
    }

    /// Clears in the runtime the readiness that was consumed since `before`.
    fn clear_consumed(&self, before: Readiness) {
        let forget = |interest, flags| {
            // The error of the closure only tells the runtime to clear the readiness.
            let _ = self.stream.try_io(interest, || {
                // The runtime may already have seen a later event, and would not report it again.
                if now(&self.stream, flags).contains(flags) {
                    return Ok(());
                }
                Err(io::ErrorKind::WouldBlock.into())
            });
        };
        if before.readable && !self.ready.readable {
            forget(Interest::READABLE, PollFlags::IN);
        }
        if before.writable && !self.ready.writable {
            forget(Interest::WRITABLE, PollFlags::OUT);
        }
    }
}

/// Moves as many bytes as possible in one direction.
fn pump(
    direction: &mut Direction,
    from: &mut WatchedStream<'_>,
    to: &mut WatchedStream<'_>,
    moved: &AtomicU64,
) -> io::Result<Progress> {
    let before = (from.ready, to.ready);
    let mut count = 0;
    let mut source = End {
        stream: from.stream.as_fd(),
        ready: &mut from.ready,
    };
    let mut destination = End {
        stream: to.stream.as_fd(),
        ready: &mut to.ready,
    };
    let progress = direction.pump(&mut source, &mut destination, &mut count);
    moved.fetch_add(count, Ordering::Relaxed);
    from.clear_consumed(before.0);
    to.clear_consumed(before.1);
    progress
}

/// Moves bytes both ways until both directions have ended, then closes both streams. When either stream
/// fails, both are reset. Dropping the future closes both streams.
///
/// # Errors
/// The first failure of either stream, such as `ConnectionReset`.
pub async fn relay(first: TcpStream, second: TcpStream, moved: &ByteCounts) -> io::Result<()> {
    let mut first_failure = pin!(first.ready(Interest::ERROR));
    let mut second_failure = pin!(second.ready(Interest::ERROR));
    let mut first = WatchedStream::new(&first);
    let mut second = WatchedStream::new(&second);
    let mut forward = Direction::default();
    let mut back = Direction::default();
    let outcome = poll_fn(|cx| {
        while first.refresh(cx)? | second.refresh(cx)? {
            let one = pump(&mut forward, &mut first, &mut second, &moved.forward)?;
            let other = pump(&mut back, &mut second, &mut first, &moved.back)?;
            if one == Progress::Closed && other == Progress::Closed {
                return Poll::Ready(Ok(()));
            }
            if one == Progress::Again || other == Progress::Again {
                // Readiness that is already set may bring no new event.
                first.ready = WatchedStream::unknown();
                second.ready = WatchedStream::unknown();
                cx.waker().wake_by_ref();
                break;
            }
        }
        // A stream is not read after its end of file, so no call would return its error while the other side
        // is silent.
        if (forward.is_closed() && first_failure.as_mut().poll(cx).is_ready())
            || (back.is_closed() && second_failure.as_mut().poll(cx).is_ready())
        {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    })
    .await;
    if outcome.is_err() {
        abort(&first.stream);
        abort(&second.stream);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        let (client, accepted) = tokio::join!(TcpStream::connect(to), listener.accept());
        (client.unwrap(), accepted.unwrap().0)
    }

    async fn relayed() -> (
        TcpStream,
        TcpStream,
        std::sync::Arc<ByteCounts>,
        tokio::task::JoinHandle<io::Result<()>>,
    ) {
        let (client, inner_client) = pair().await;
        let (inner_server, server) = pair().await;
        let moved = std::sync::Arc::new(ByteCounts::default());
        let count = std::sync::Arc::clone(&moved);
        let task = tokio::spawn(async move { relay(inner_client, inner_server, &count).await });
        (client, server, moved, task)
    }

    #[tokio::test]
    async fn a_client_that_vanishes_after_its_half_close_ends_the_relay_of_a_silent_server() {
        for is_remote in [false, true] {
            let (mut client, near) = pair().await;
            let (far, mut server) = pair().await;
            let task = tokio::spawn(async move {
                if is_remote {
                    crate::remote::relay(&near, Box::new(far), &ByteCounts::default()).await
                } else {
                    relay(near, far, &ByteCounts::default()).await
                }
            });
            client.shutdown().await.unwrap();
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
            abort(&client);
            drop(client);
            assert!(tokio::time::timeout(Duration::from_secs(10), task).await.is_ok());
        }
    }

    #[tokio::test]
    async fn what_comes_while_the_last_is_used_up_is_not_forgotten() {
        let (mut client, server) = pair().await;
        let (mut other, witness) = pair().await;
        let mut watched = WatchedStream::new(&server);
        let empty = watched.ready;
        client.write_all(b"a").await.unwrap();
        watched.stream.readable().await.unwrap();
        watched.ready.readable = true;
        let before = watched.ready;
        assert_eq!(watched.stream.try_read(&mut [0; 8]).unwrap(), 1);
        watched.ready = empty;
        // The runtime learns of the next byte with that of the witness, before it is told that the first was
        // used up.
        client.write_all(b"b").await.unwrap();
        other.write_all(b"c").await.unwrap();
        witness.readable().await.unwrap();
        watched.clear_consumed(before);
        let has_news = poll_fn(|cx| Poll::Ready(watched.refresh(cx).unwrap() && watched.ready.readable));
        assert!(has_news.await);
    }

    #[tokio::test]
    async fn bulk_in_both_directions_at_once_arrives_unchanged() {
        const LENGTH: usize = 8 << 20;
        let (client, server, moved, task) = relayed().await;
        let data: Vec<u8> = (0..LENGTH).map(|index| (index % 251) as u8).collect();
        let transfer = |stream: TcpStream, data: Vec<u8>| async move {
            let (mut read, mut write) = stream.into_split();
            let expected = data.clone();
            let sender = tokio::spawn(async move {
                write.write_all(&data).await.unwrap();
                write.shutdown().await.unwrap();
            });
            let mut got = Vec::new();
            read.read_to_end(&mut got).await.unwrap();
            sender.await.unwrap();
            assert!(got == expected);
        };
        tokio::join!(transfer(client, data.clone()), transfer(server, data));
        task.await.unwrap().unwrap();
        assert_eq!(moved.forward.load(Ordering::Relaxed), LENGTH as u64);
        assert_eq!(moved.back.load(Ordering::Relaxed), LENGTH as u64);
    }

    #[tokio::test]
    async fn a_half_closed_connection_still_carries_the_answer() {
        let (mut client, mut server, _, task) = relayed().await;
        client.write_all(b"question").await.unwrap();
        client.shutdown().await.unwrap();
        let mut question = String::new();
        server.read_to_string(&mut question).await.unwrap();
        server
            .write_all(question.to_uppercase().as_bytes())
            .await
            .unwrap();
        drop(server);
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "QUESTION");
        task.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_reset_is_passed_on_as_a_reset() {
        let (client, mut server, _, task) = relayed().await;
        abort(&client);
        drop(client);
        let error = server.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        task.await.unwrap().unwrap_err();
    }
}
