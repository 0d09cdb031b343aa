//! Detects a dead peer while data is in flight. Keepalive covers idle connections.
//!
//! TCP_USER_TIMEOUT also counts the time in which a live peer's window is zero (tcp(7)), so it would
//! disconnect a peer that pauses reading. Instead, the kernel is polled for whether an ACK is due and whether
//! any segment has arrived: a live peer acknowledges what it receives. Zero-window probes back off to two
//! minutes, and no ACK is due between them.

use std::{
    os::fd::AsFd as _,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    net::TcpStream,
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

/// Polls a socket for activity of its peer.
#[derive(Debug)]
pub struct DeadPeerDetector {
    limit: Duration,
    checks: Interval,
    /// The count of received segments and the time, at the last check that found new segments or no ACK due.
    last_activity: (u32, Instant),
}

impl DeadPeerDetector {
    /// Creates a detector for which the peer is dead when it owes an ACK and has sent nothing for `limit`.
    /// The limit must be two seconds or more: a peer with a zero window responds at most twice a second
    /// (tcp_invalid_ratelimit).
    pub fn new(limit: Duration) -> Self {
        let period = limit / 4;
        let mut checks = interval_at(Instant::now() + period, period);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            limit,
            checks,
            last_activity: (0, Instant::now()),
        }
    }

    /// Returns `Ready` when the peer is dead. Poll only while a read is pending: a peer cannot send while our
    /// receive buffer is full.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>, stream: &TcpStream) -> Poll<()> {
        loop {
            ready!(self.checks.poll_tick(cx));
            match skiff_sys::net::peer_activity(stream.as_fd()) {
                Ok(activity) if activity.is_due && activity.segments == self.last_activity.0 => {
                    if self.last_activity.1.elapsed() >= self.limit {
                        return Poll::Ready(());
                    }
                }
                // An error counts as activity: a kernel that does not report activity closes the connection
                // itself, after 15 minutes.
                result => {
                    self.last_activity = (result.map_or(0, |activity| activity.segments), Instant::now())
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use socket2::SockRef;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        time::{sleep, timeout},
    };

    use super::{
        super::{
            ahead::BufferedSocket,
            testing::{cut_off, pair},
        },
        *,
    };

    const LIMIT: Duration = Duration::from_secs(2);

    #[tokio::test]
    async fn who_pauses_reading_for_long_gets_everything() {
        let (near, mut far) = pair().await;
        let near = BufferedSocket::new(near, DeadPeerDetector::new(LIMIT));
        let (mut from_far, mut to_far) = tokio::io::split(near);
        let data = vec![7; 16 << 20];
        let sender = async {
            to_far.write_all(&data).await.unwrap();
            to_far.shutdown().await.unwrap();
        };
        let reader = async {
            // The reader pauses until the interval between zero-window probes exceeds the limit.
            sleep(LIMIT * 3).await;
            let mut got = Vec::new();
            far.read_to_end(&mut got).await.unwrap();
            far.write_u8(1).await.unwrap();
            got.len()
        };
        let (answer, (), got) = tokio::join!(from_far.read_u8(), sender, reader);
        assert_eq!((answer.unwrap(), got), (1, data.len()));
    }

    #[tokio::test]
    async fn who_is_gone_is_noticed_with_data_on_its_way() {
        let (near, far) = pair().await;
        if !cut_off(&SockRef::from(&far)) {
            return;
        }
        let mut near = BufferedSocket::new(near, DeadPeerDetector::new(LIMIT));
        near.write_u8(1).await.unwrap();
        let read = timeout(LIMIT * 2, near.read_u8()).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
