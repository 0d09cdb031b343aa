//! An accept loop that survives file descriptor exhaustion.

use std::{
    fs::File,
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::net::{SocketAddrAny, SocketFlags};
use tokio::net::{TcpListener, TcpStream};
use tracing::debug;

use crate::{
    exposition::Exposition,
    succession::{self, Phase},
};

/// A spare file descriptor. When no other is left, it lets a pending connection be accepted and closed;
/// otherwise the client would hang and the loop would spin on the still readable listener.
#[derive(Debug)]
pub struct SpareDescriptor(Mutex<Option<File>>);

impl Default for SpareDescriptor {
    fn default() -> Self {
        // If the open fails, each call of `accept` tries it again.
        Self(Mutex::new(File::open("/dev/null").ok()))
    }
}

impl SpareDescriptor {
    /// Accepts one connection with the spare descriptor, and resets it unless another descriptor has become
    /// free: accept(2) reports exhaustion before it checks for a pending connection.
    pub(crate) fn accept(&self, listener: &impl AsFd) -> ReserveOutcome {
        let mut reserve = self.0.lock();
        drop(reserve.take());
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let accepted = rustix::net::acceptfrom_with(listener, flags);
        *reserve = File::open("/dev/null").ok();
        match accepted {
            Err(_) => ReserveOutcome::NoConnection,
            Ok((stream, from)) if reserve.is_some() => ReserveOutcome::Accepted(stream, from),
            Ok((stream, _)) => {
                crate::relay::abort(&stream);
                drop(stream);
                *reserve = File::open("/dev/null").ok();
                ReserveOutcome::Reset
            }
        }
    }
}

/// The outcome of accepting with the spare descriptor.
pub(crate) enum ReserveOutcome {
    /// No connection is pending, or another thread took the descriptor.
    NoConnection,
    /// A connection was reset.
    Reset,
    /// A connection can be served after all.
    Accepted(OwnedFd, Option<SocketAddrAny>),
}

/// Counts connections that were reset instead of served.
#[derive(Debug)]
pub struct ShedCounter {
    name: &'static str,
    help: &'static str,
    count: AtomicU64,
}

impl ShedCounter {
    /// Creates a counter at zero, with the `name` and `help` of its metric.
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            help,
            count: AtomicU64::new(0),
        }
    }

    /// Counts one connection.
    pub fn add(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// Returns the count as a metric.
    pub fn metrics(&self) -> Exposition {
        let mut metrics = Exposition::default();
        metrics.counter(self.name, self.help, self.count.load(Relaxed));
        metrics
    }
}

/// Whether socket(2) or accept(2) failed because the process or the machine is out of descriptors or memory.
pub fn is_exhaustion(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM)
    )
}

/// Whether a connect failed for lack of descriptors, a share of them, epoll watches (`ENOSPC`), memory or
/// source ports, which says nothing about the server.
pub fn is_local_failure(error: &io::Error) -> bool {
    is_exhaustion(error)
        || error.kind() == io::ErrorKind::QuotaExceeded
        || matches!(
            error.raw_os_error(),
            Some(libc::EADDRNOTAVAIL | libc::EADDRINUSE | libc::ENOSPC | libc::EAGAIN)
        )
}

/// Accepts like [`accept_unshared`], but only after this process's predecessor has stopped, and until its
/// successor takes over.
pub async fn accept_all(
    listener: TcpListener,
    reserve: &SpareDescriptor,
    shed: impl Fn(),
    serve: impl Fn(TcpStream, SocketAddr),
) {
    succession::reached(Phase::Serving).await;
    tokio::select! {
    biased;
    () = succession::reached(Phase::Draining) => {}
    () = accept_unshared(listener, reserve, shed, serve) => {}
    }
}

/// Accepts forever and hands each connection to `serve`; calls `shed` for each one that had to be reset for
/// lack of descriptors. Cancelled by dropping; connections handed out live on.
pub async fn accept_unshared(
    listener: TcpListener,
    reserve: &SpareDescriptor,
    shed: impl Fn(),
    serve: impl Fn(TcpStream, SocketAddr),
) {
    loop {
        match listener.accept().await {
            Ok((stream, client)) => serve(stream, client),
            Err(error) if is_exhaustion(&error) => {
                match reserve.accept(&listener) {
                    ReserveOutcome::Reset => shed(),
                    ReserveOutcome::Accepted(stream, from) => {
                        let from = from.and_then(|from| SocketAddr::try_from(from).ok());
                        if let (Ok(stream), Some(from)) = (TcpStream::from_std(stream.into()), from) {
                            serve(stream, from);
                        }
                    }
                    // Retry when descriptors may have been freed.
                    ReserveOutcome::NoConnection => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
            // Another holder of the socket has shut it down.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => std::future::pending().await,
            // A client that left before it was accepted, and the network errors that accept(2) passes on.
            Err(error) => {
                debug!(%error, "accept failed");
                tokio::task::yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_shortage_is_told_from_a_failure_of_the_server() {
        let is_local = |number| is_local_failure(&io::Error::from_raw_os_error(number));
        assert!(is_local_failure(&skiff_socket::budget::OverBudget.into()));
        assert!(
            [libc::EMFILE, libc::ENOSPC, libc::EADDRNOTAVAIL]
                .into_iter()
                .all(is_local)
        );
        assert!(
            ![libc::ECONNREFUSED, libc::ETIMEDOUT, libc::EHOSTUNREACH]
                .into_iter()
                .any(is_local)
        );
    }
}
