//! Passes held clients to the successor of a draining process, which would never see their backends.
//!
//! Both ends of one datagram socket pair go from process to process. Any draining process writes, and the one
//! that serves reads:
//!
//! | message | meaning |
//! | --- | --- |
//! | `VIA SERVICE PORT CLIENT`, with a socket | Serve this client as if it had just been accepted. |
//! | `used SERVICE` | The sender still has a client, so the idle time begins later. |

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net,
    },
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    io::Interest,
    net::UnixDatagram,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use super::{ActivityGuard, Gates, Via, locks::Locks};
use crate::{
    Proxy,
    port::Environment,
    relay::abort,
    succession::{self, Phase, Task, sockets},
};

const ENDS: [&str; 2] = ["held/any/writer", "held/any/reader"];
const USED: &str = "used ";
/// The name of each [`Via`] in messages. It is indexed by the variant, so the order is that of the
/// declaration.
const PATHS: [(Via, &str); 5] = [
    (Via::ClusterAddress, "cluster"),
    (Via::HostAddress, "host"),
    (Via::OwnRoute, "own"),
    (Via::ForeignRoute, "foreign"),
    (Via::ForeignAuth, "auth"),
];

const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const PAIR_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// This process's ends of the socket pair.
pub(super) struct Channel {
    writer: UnixDatagram,
    _reader: Task,
}

impl Proxy {
    /// Names the file in which the processes of this node record the Services that they use while they drain.
    pub fn set_lock_file(&self, path: PathBuf) {
        let _ = self.environment.gates.lock_file.set(path);
    }

    /// Prepares to pass held clients on, and to report the Services in use. Call it before a successor can
    /// fetch the sockets.
    ///
    /// # Errors
    /// The lock file or the sockets cannot be created.
    pub fn retire(&self) -> io::Result<()> {
        let gates = &self.environment.gates;
        if let Some(path) = gates.lock_file.get() {
            succession::runtime().spawn(report_use(Arc::clone(gates), Locks::all(path)?));
        }
        if gates.channel.get().is_none()
            && gates
                .all()
                .iter()
                .any(|gate| gate.holds() || gate.fetch().is_some() || gate.has_held_clients())
        {
            self.open_channel(net::UnixDatagram::pair()?.into())?;
        }
        Ok(())
    }

    pub(crate) fn inherit_channel(&self) -> io::Result<()> {
        match ENDS.map(sockets::claim) {
            [Some(writer), Some(reader)] => self.open_channel([writer.into(), reader.into()]),
            _ => Ok(()),
        }
    }

    fn open_channel(&self, ends: [net::UnixDatagram; 2]) -> io::Result<()> {
        for (name, end) in ENDS.into_iter().zip(&ends) {
            end.set_nonblocking(true)?;
            sockets::offer(name.to_owned(), end);
        }
        let [writer, reader] = succession::in_runtime(|| ends.map(UnixDatagram::from_std));
        let _ = self.environment.gates.channel.set(Channel {
            writer: writer?,
            _reader: Task::serve(receive(Arc::downgrade(&self.environment), reader?)),
        });
        Ok(())
    }
}

impl ActivityGuard {
    /// Passes the socket of a client of the proxy service `service` to the successor.
    pub(crate) async fn hand_over(
        &mut self,
        service: &str,
        from: SocketAddr,
        socket: impl AsFd,
    ) -> io::Result<()> {
        let Channel { writer, .. } = self.gate.gates.channel.get().ok_or(io::ErrorKind::NotConnected)?;
        let text = format!("{} {service} {} {from}", PATHS[self.via as usize].1, self.port);
        let sending = writer.async_io(Interest::WRITABLE, || sockets::send(writer, &text, &socket));
        timeout(SEND_TIMEOUT, sending).await??;
        self.end_hold("handed_over");
        Ok(())
    }

    /// Hands over one end of a new connection, and returns the other. The connection is TCP, so that resets
    /// pass.
    pub(super) async fn connect_to_successor(&mut self) -> io::Result<TcpStream> {
        let gate = Arc::clone(&self.gate);
        // The pair is made in the host namespace, because the node namespace drops packets for its loopback.
        let [near, far] = gate.gates.host.run(connected_pair).await??;
        self.hand_over(&gate.service, (self.client, 0).into(), far)
            .await?;
        Ok(near)
    }
}

fn connected_pair() -> io::Result<[TcpStream; 2]> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket2::SockRef::from(&listener).set_read_timeout(Some(PAIR_TIMEOUT))?;
    let near = TcpStream::connect_timeout(&listener.local_addr()?, PAIR_TIMEOUT)?;
    // Another user of the host may have connected first.
    let far = loop {
        let (far, from) = listener.accept()?;
        if from == near.local_addr()? {
            break far;
        }
    };
    for end in [&near, &far] {
        end.set_nonblocking(true)?;
        end.set_nodelay(true)?;
    }
    Ok([near, far])
}

#[tracing::instrument(name = "held clients", skip_all)]
async fn receive(environment: Weak<Environment>, reader: UnixDatagram) {
    loop {
        let received = reader.async_io(Interest::READABLE, || sockets::receive(&reader));
        let (text, socket) = match received.await {
            Ok(message) => message,
            Err(error) => {
                warn!(%error, "failed to receive the held clients of predecessors");
                return;
            }
        };
        let Some(environment) = environment.upgrade() else {
            return;
        };
        if let Some(socket) = socket {
            adopt(&environment, &text, socket);
        } else if let Some(service) = text.strip_prefix(USED) {
            environment.gates.get(service).state.lock().last_used = Instant::now();
        }
    }
}

fn adopt(environment: &Environment, text: &str, socket: OwnedFd) {
    let parse = || {
        let [path, service, port, from, ..] = text.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (via, _) = PATHS.into_iter().find(|(_, name)| *name == path)?;
        let port = environment.listened.tcp_port_of(service, port.parse().ok()?)?;
        Some((via, port, from.parse::<SocketAddr>().ok()?))
    };
    let Some((via, port, from)) = parse() else {
        abort(&socket);
        return;
    };
    environment.workers.adopt(port, socket, from, via);
}

/// Keeps the locks equal to the Services that have clients, from the start of the drain, when new clients are
/// [superseded](ActivityGuard::is_superseded).
async fn report_use(gates: Arc<Gates>, mut locks: Locks) {
    succession::reached(Phase::Draining).await;
    loop {
        let mut used = gates.all();
        used.retain(|gate| gate.state.lock().open > 0);
        if let Err(error) = locks.set(used.iter().map(|gate| gate.service.as_str())) {
            warn!(%error, "failed to record the Services in use");
        }
        if let Some(Channel { writer, .. }) = gates.channel.get() {
            for gate in used {
                // A report that is lost is repeated after the interval.
                let _ = writer.try_send(format!("{USED}{}", gate.service).as_bytes());
            }
        }
        sleep(REPORT_INTERVAL).await;
    }
}
