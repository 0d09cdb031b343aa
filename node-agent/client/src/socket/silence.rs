//! Whether the other side of a connection is still there, while something is on its way to it. Without that, keepalive tells.
//!
//! The kernel has TCP_USER_TIMEOUT for that, but counts in it the time in which a peer that lives has no room (tcp(7)): whoever pauses
//! reading would be cut off. So it is asked whether an answer is due, and whether anything has come: who lives answers what it gets. It
//! is asked for room in pauses that grow to two minutes, in which it has nothing to answer.

use std::{
    os::fd::AsFd as _,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    net::TcpStream,
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};

/// Listens for signs of life.
#[derive(Debug)]
pub(super) struct Silence {
    longest: Duration,
    looks: Interval,
    /// Segments that had come at the last look that found new ones or no answer due, and when that was.
    heard: (u32, Instant),
}

impl Silence {
    /// The other side is gone when it owes an answer and has said nothing for `longest`. That is two seconds or more: who has no room
    /// answers twice a second at most (tcp_invalid_ratelimit).
    pub fn new(longest: Duration) -> Self {
        let between = longest / 4;
        let mut looks = interval_at(Instant::now() + between, between);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            longest,
            looks,
            heard: (0, Instant::now()),
        }
    }

    /// Ready when the other side is gone. Only for who waits for something to read: a peer whose bytes are not taken has no room for a word.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>, stream: &TcpStream) -> Poll<()> {
        loop {
            ready!(self.looks.poll_tick(cx));
            match skiff_sys::net::peer_activity(stream.as_fd()) {
                Ok(heard) if heard.is_due && heard.segments == self.heard.0 => {
                    if self.heard.1.elapsed() >= self.longest {
                        return Poll::Ready(());
                    }
                }
                // A kernel that does not tell ends the connection itself, after a quarter of an hour.
                told => self.heard = (told.map_or(0, |heard| heard.segments), Instant::now()),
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
            ahead::ReadsAhead,
            testing::{cut_off, pair},
        },
        *,
    };

    const LONGEST: Duration = Duration::from_secs(2);

    #[tokio::test]
    async fn who_pauses_reading_for_long_gets_everything() {
        let (near, mut far) = pair().await;
        let near = ReadsAhead::new(near, Silence::new(LONGEST));
        let (mut from_far, mut to_far) = tokio::io::split(near);
        let data = vec![7; 16 << 20];
        let sender = async {
            to_far.write_all(&data).await.unwrap();
            to_far.shutdown().await.unwrap();
        };
        let reader = async {
            // Until it has not been asked for room for longer than that.
            sleep(LONGEST * 3).await;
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
        let mut near = ReadsAhead::new(near, Silence::new(LONGEST));
        near.write_u8(1).await.unwrap();
        let read = timeout(LONGEST * 2, near.read_u8()).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
