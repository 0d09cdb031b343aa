//! The stream of messages to one member: frames of a length (4 bytes, big endian) and a message.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::{BufMut as _, Bytes};
use skiff_api::members::{BoxStream, StreamKind};
use skiff_raft::eraftpb::Message;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    sync::{mpsc, watch},
    time::Instant,
};

use super::{Peers, RECONNECT_BACKOFF, reconnect_delay};

/// The maximum frame length, which exceeds any message: Raft sends at most 1 MiB of entries at once, or a
/// single longer entry.
const MAX_FRAME_BYTES: usize = 64 << 20;
/// The most messages per write.
const BATCH: usize = 64;
/// The time after which a connection that accepts no data is reopened.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may be unreachable before a warning is logged.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Keeps a connection to a member and sends it the queued messages.
#[tracing::instrument(name = "raft_stream", skip_all, fields(member = id))]
pub(super) async fn send(
    peers: Arc<Peers>,
    id: u64,
    mut address: watch::Receiver<SocketAddr>,
    mut queue: mpsc::Receiver<Message>,
) {
    let mut backoff = RECONNECT_BACKOFF;
    let mut warnings = WarningLimiter::default();
    loop {
        let at = *address.borrow_and_update();
        let mut own_address = peers.follow_advertise();
        let begun = Instant::now();
        match peers.open(id, at, StreamKind::Raft).await {
            Ok(stream) => {
                if warnings.ends() {
                    tracing::info!(address = %at, "reconnected to a member");
                } else {
                    tracing::debug!(address = %at, "connected to a member");
                }
                backoff.reset();
                tokio::select! {
                    ended = write(stream, &mut queue) => match ended {
                        Ok(()) => return,
                        Err(error) => tracing::debug!(%error, "the stream to a member broke"),
                    },
                    _ = address.changed() => {}
                    _ = own_address.changed() => {}
                }
            }
            Err(error) => {
                if error.is_refused() {
                    peers.refused(id);
                }
                let reason = skiff_support::chain(&error);
                if warnings.is_due(begun, Instant::now(), &reason) {
                    tracing::warn!(address = %at, reason, "cannot connect to a member; retrying");
                } else {
                    tracing::debug!(address = %at, reason, "can't connect to a member");
                }
            }
        }
        let pause = tokio::time::sleep(reconnect_delay(&mut backoff));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                _ = address.changed() => break,
                // Drop the messages that are queued meanwhile, which would be stale after reconnecting.
                message = queue.recv() => if message.is_none() { return },
            }
        }
        // Report the member as unreachable only after the pause, since the messages dropped during the pause
        // were lost too.
        peers.unreachable(id);
    }
}

/// Limits the warnings about an unreachable member. One that restarts within [`WARN_AFTER`] causes none, and
/// each reason is logged once, not on every attempt.
#[derive(Default)]
struct WarningLimiter {
    since: Option<Instant>,
    said: Vec<String>,
}

impl WarningLimiter {
    /// Whether a failed attempt should be logged as a warning.
    fn is_due(&mut self, begun: Instant, now: Instant, reason: &str) -> bool {
        let since = *self.since.get_or_insert(begun);
        let is_due = now.duration_since(since) >= WARN_AFTER && self.said.iter().all(|said| said != reason);
        if is_due {
            self.said.push(reason.to_owned());
        }
        is_due
    }

    /// Resets the state after connecting. Returns whether a warning had been logged.
    fn ends(&mut self) -> bool {
        !std::mem::take(self).said.is_empty()
    }
}

/// Writes until the queue ends, or fails.
pub(super) async fn write(stream: BoxStream, queue: &mut mpsc::Receiver<Message>) -> io::Result<()> {
    let (mut read, mut write) = tokio::io::split(stream);
    let mut messages = Vec::with_capacity(BATCH);
    let mut buffer = Vec::new();
    let mut nothing = [0];
    loop {
        let count = tokio::select! {
            count = queue.recv_many(&mut messages, BATCH) => count,
            // The other side sends nothing: when this ends, so has the connection.
            _ = read.read(&mut nothing) => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        if count == 0 {
            return Ok(());
        }
        buffer.clear();
        for message in messages.drain(..) {
            let start = buffer.len();
            buffer.put_u32(0);
            skiff_raft::encode(&message, &mut buffer).map_err(io::Error::other)?;
            let length = u32::try_from(buffer.len() - start - 4).map_err(io::Error::other)?;
            buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
        }
        let work = async {
            write.write_all(&buffer).await?;
            write.flush().await
        };
        tokio::time::timeout(STALL_TIMEOUT, work)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        if buffer.capacity() > 4 << 20 {
            buffer = Vec::new();
        }
    }
}

/// Receives a member's messages until the stream ends.
pub(super) async fn receive(peers: &Peers, member: u64, stream: BoxStream) -> io::Result<()> {
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    let _open = peers.count_as_open(member);
    loop {
        let frame = read_frame(&mut stream, MAX_FRAME_BYTES).await?;
        let message = skiff_raft::decode(&frame).map_err(io::Error::other)?;
        peers.receive(member, message);
    }
}

pub(super) async fn read_frame(
    stream: &mut (impl tokio::io::AsyncRead + Unpin),
    longest: usize,
) -> io::Result<Bytes> {
    let length = stream.read_u32().await? as usize;
    if length > longest {
        return Err(io::Error::other(format!("invalid frame length: {length} bytes")));
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_told_once_and_not_before_it_has_lasted() {
        let mut warnings = WarningLimiter::default();
        let begun = Instant::now();
        let after = |millis| begun + Duration::from_millis(millis);
        assert!(!warnings.is_due(begun, after(1), "refused"));
        assert!(!warnings.is_due(after(1000), after(1001), "refused"));
        assert!(warnings.is_due(after(2500), after(2501), "refused"));
        assert!(!warnings.is_due(after(3000), after(3001), "refused"));
        assert!(warnings.is_due(after(3000), after(6000), "no answer"));
        assert!(!warnings.is_due(after(6500), after(6501), "refused"));
        assert!(warnings.ends() && !warnings.ends());
        assert!(!warnings.is_due(after(9000), after(9001), "refused"));
        // A single attempt may take that long.
        warnings.ends();
        assert!(warnings.is_due(after(10_000), after(13_000), "no answer"));
    }

    #[test]
    fn a_reason_says_where_it_came_from() {
        let error = crate::peers::DialError::Connect {
            address: ([127, 0, 0, 1], 1).into(),
            source: io::ErrorKind::ConnectionRefused.into(),
        };
        assert_eq!(
            skiff_support::chain(&error),
            "connect to 127.0.0.1:1: connection refused"
        );
    }
}
