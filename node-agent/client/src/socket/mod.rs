//! TCP connections to other hosts, which notice a peer that has vanished.

mod ahead;
mod silence;
#[cfg(test)]
mod testing;

use std::{io, time::Duration};

use tokio::net::TcpStream;

pub use self::ahead::ReadsAhead;
use self::silence::Silence;

/// What a connection to another host is made of whose far side may vanish without a word. That is noticed after `gone_after`, which is
/// at least four seconds, by keepalive or by the lack of acknowledgements.
pub fn settle(stream: TcpStream, gone_after: Duration) -> io::Result<ReadsAhead> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(&stream).set_tcp_keepalive(
        &socket2::TcpKeepalive::new()
            .with_time(gone_after / 2)
            .with_interval(gone_after / 4)
            .with_retries(2),
    )?;
    Ok(ReadsAhead::new(stream, Silence::new(gone_after)))
}
