//! Outbound ICMP echo (`ping`): a rule logs the requests that leave the cluster, ping sockets of the host
//! (icmp(7)) forward them, and the replies are sent in the node namespace, from the remote address.
//!
//! A ping socket chooses the identifier itself, so every pod, identifier and remote address has a socket of
//! its own, and replies get back the identifier that the pod knows.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdSocket},
    sync::{Arc, Once},
    time::Duration,
};

use parking_lot::Mutex;
use skiff_netns_proxy::{
    netns::Namespace,
    share::{Share, SlotLimiter},
    succession::Task,
};
use skiff_socket::budget::Pool;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{net::UdpSocket, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::{InternalRanges, Relay, set_transparent};
use crate::{
    Error,
    log::{ECHO_REQUESTS, Log},
    nftables::{self, Chain, Family, Rule, Table},
    policy, run_in,
    tunnel::offload,
};

const ICMP_HEADER: usize = 8;
/// The longest IP packet: fragments are reassembled before the rules see them.
const MAX_PACKET_BYTES: u32 = 65_535;

/// The numbers of a family's ICMP.
struct IcmpTypes {
    protocol: u8,
    echo_reply: u8,
    echo_request: u8,
}

fn numbers(family: Family) -> IcmpTypes {
    match family {
        Family::V4 => IcmpTypes {
            protocol: libc::IPPROTO_ICMP as u8,
            echo_reply: 0,
            echo_request: 8,
        },
        Family::V6 => IcmpTypes {
            protocol: libc::IPPROTO_ICMPV6 as u8,
            echo_reply: 129,
            echo_request: 128,
        },
    }
}

fn group(family: Family) -> u16 {
    match family {
        Family::V4 => ECHO_REQUESTS,
        Family::V6 => ECHO_REQUESTS + 1,
    }
}

/// How long a socket waits for another answer.
const IDLE: Duration = Duration::from_secs(15);
/// Limits on concurrent flows, each with two sockets, in total and per pod. Further requests are dropped.
const MAX_FLOWS: usize = 256;
const MAX_FLOWS_PER_POD: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Key {
    pod: IpAddr,
    far: IpAddr,
    identifier: [u8; 2],
}

impl Key {
    fn family(&self) -> Family {
        Family::from_ip(self.far)
    }

    /// Domain and protocol of sockets.
    fn kind(&self) -> (Domain, Protocol) {
        match self.family() {
            Family::V4 => (Domain::IPV4, Protocol::ICMPV4),
            Family::V6 => (Domain::IPV6, Protocol::ICMPV6),
        }
    }
}

/// The key of an echo request, and its ICMP message.
fn request(packet: &[u8]) -> Option<(Key, &[u8])> {
    let (pod, far, protocol, message) = match packet.first()? >> 4 {
        4 => {
            let length = offload::ip_header(packet)?;
            let address = |at: usize| Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?));
            let message = packet.get(length..)?;
            (address(12)?.into(), address(16)?.into(), packet[9], message)
        }
        6 => {
            let address = |at: usize| Some(Ipv6Addr::from(*packet.get(at..)?.first_chunk::<16>()?));
            let message = packet.get(40..)?;
            (
                IpAddr::V6(address(8)?),
                IpAddr::V6(address(24)?),
                packet[6],
                message,
            )
        }
        _ => return None,
    };
    let numbers = numbers(Family::from_ip(far));
    if protocol != numbers.protocol || message.len() < ICMP_HEADER || message[0] != numbers.echo_request {
        return None;
    }
    let identifier = [message[4], message[5]];
    Some((Key { pod, far, identifier }, message))
}

/// Rewrites an echo reply for the pod. Returns `None` for any other message.
fn reply(key: Key, answer: &[u8]) -> Option<Vec<u8>> {
    if answer.len() < ICMP_HEADER || answer[0] != numbers(key.family()).echo_reply {
        return None;
    }
    let mut message = answer.to_vec();
    message[4..6].copy_from_slice(&key.identifier);
    message[2..4].fill(0);
    // The ICMPv6 checksum also covers the addresses; the kernel computes it.
    let checksum = !offload::fold(offload::sum(0, &message));
    message[2..4].copy_from_slice(&checksum.to_ne_bytes());
    Some(message)
}

/// Returns the rule that logs echo requests to us and drops them: the kernel would otherwise answer them
/// itself.
pub(super) fn log_requests(family: Family) -> Rule {
    requests(family).log(group(family)).drop()
}

/// Returns the rule that matches echo requests.
pub(super) fn requests(family: Family) -> Rule {
    let numbers = numbers(family);
    Rule::new().icmp(numbers.protocol, numbers.echo_request)
}

struct Flow {
    to_world: Arc<UdpSocket>,
    _task: AbortOnDropHandle<()>,
    _share: Share,
}

type Flows = Arc<Mutex<HashMap<Key, Flow>>>;

/// The state of the task that forwards echo requests.
struct EchoRelay {
    log: Log,
    node: Arc<Namespace>,
    host: Arc<Namespace>,
    inside: InternalRanges,
    rules: policy::Shared,
    flows: Flows,
    shares: Arc<SlotLimiter>,
    refusal_warning: Once,
}

/// Starts forwarding the echo requests of a family that [`log_requests`] logs.
pub(super) async fn start(family: Family, relay: &Relay) -> Result<Task, Error> {
    let opened = run_in(&relay.node, move || {
        // A trial table shows whether the kernel supports the rule.
        let tried = Table::new(
            "skiff-echo",
            family,
            vec![Chain::regular("shown", vec![log_requests(family)])],
        );
        nftables::replace(std::slice::from_ref(&tried))?;
        nftables::remove(tried.name, family)?;
        Log::open(&[group(family)], MAX_PACKET_BYTES)
    });
    let opened = opened.await?;
    let echoes = Arc::new(EchoRelay {
        log: opened
            .watched()
            .map_err(Error::during("watch for echo requests"))?,
        node: Arc::clone(&relay.node),
        host: Arc::clone(&relay.host),
        inside: relay.inside.clone(),
        rules: Arc::clone(&relay.rules),
        flows: Flows::default(),
        shares: SlotLimiter::budgeted(MAX_FLOWS, MAX_FLOWS_PER_POD, Pool::Egress, 2),
        refusal_warning: Once::new(),
    });
    // The task ends when the process retires, because the successor needs the nflog group.
    Ok(Task::from(tokio::spawn(echoes.run())))
}

impl EchoRelay {
    async fn run(self: Arc<Self>) {
        loop {
            match self.log.next().await {
                Ok(seen) => {
                    if let Some((key, message)) = request(&seen.bytes)
                        && let Err(error) = self.send(key, message).await
                    {
                        debug!(?key, %error, "echo request not sent");
                    }
                }
                Err(error) => {
                    warn!(%error, "ICMP egress stopped: pods cannot ping external hosts");
                    return;
                }
            }
        }
    }

    async fn send(&self, key: Key, message: &[u8]) -> io::Result<()> {
        let far = SocketAddr::from((key.far, 0));
        let pod = SocketAddr::from((key.pod, 0));
        if !self.inside.may_leave(key.far)
            || !policy::may_leave(&self.rules, pod, far, numbers(key.family()).protocol.into())
        {
            return Ok(());
        }
        let known = self.flows.lock().get(&key).map(|flow| Arc::clone(&flow.to_world));
        let socket = match known {
            Some(socket) => socket,
            None => self.begin(key).await?,
        };
        socket.send(message).await.map(drop)
    }

    async fn begin(&self, key: Key) -> io::Result<Arc<UdpSocket>> {
        let share = self.shares.take(key.pod);
        let share = share.ok_or_else(|| io::Error::other("too many flows"))?;
        let (domain, protocol) = key.kind();
        let made = self.host.run(move || {
            let socket = Socket::new(domain, Type::DGRAM.nonblocking(), Some(protocol))?;
            socket.connect(&SocketAddr::new(key.far, 0).into())?;
            io::Result::Ok(StdSocket::from(socket))
        });
        let made = made.await?;
        if let Err(error) = &made
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            self.refusal_warning.call_once(|| {
warn!("pods cannot ping external hosts: the host's sysctl net.ipv4.ping_group_range excludes this user"); });
        }
        let to_world = Arc::new(UdpSocket::from_std(made?)?);
        // The kernel builds the IP header, and fragments packets that are too large for the pod's interface.
        let made = self.node.run(move || {
            let far = SocketAddr::new(key.far, 0);
            let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(protocol))?;
            set_transparent(&socket, far)?;
            socket.bind(&far.into())?;
            socket.connect(&SocketAddr::new(key.pod, 0).into())?;
            io::Result::Ok(socket)
        });
        let to_pod = made.await??;
        let flows = Arc::clone(&self.flows);
        let answers = Arc::clone(&to_world);
        let task = tokio::spawn(async move {
            let mut buffer = vec![0; MAX_PACKET_BYTES as usize];
            // An error ends the flow as idleness does, and the next request begins another.
            while let Ok(Ok(length)) = timeout(IDLE, answers.recv(&mut buffer)).await {
                if let Some(message) = reply(key, &buffer[..length])
                    && let Err(error) = to_pod.send(&message)
                {
                    debug!(?key, %error, "echo reply not delivered");
                }
            }
            flows.lock().remove(&key);
        });
        let flow = Flow {
            to_world: Arc::clone(&to_world),
            _task: AbortOnDropHandle::new(task),
            _share: share,
        };
        self.flows.lock().insert(key, flow);
        Ok(to_world)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Key = Key {
        pod: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)),
        far: IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
        identifier: [0xab, 0xcd],
    };

    #[test]
    fn an_answer_has_the_pods_own_identifier_and_a_sound_checksum() {
        let answer = [&[0, 0, 9, 9, 1, 2, 0, 7][..], b"payload"].concat();
        let message = reply(KEY, &answer).unwrap();
        assert_eq!(offload::fold(offload::sum(0, &message)), 0xffff);
        assert_eq!(message[4..8], [0xab, 0xcd, 0, 7]);
        assert_eq!(message[8..], *b"payload");
        assert_eq!(reply(KEY, &[8, 0, 0, 0, 0, 0, 0, 0]), None, "a request");
        assert_eq!(reply(KEY, &[0]), None);
    }

    #[test]
    fn only_echo_requests_are_taken() {
        let mut packet = vec![0x45, 0, 0, 28, 0, 0, 0, 0, 64, 1, 0, 0, 10, 0, 0, 2, 192, 0, 2, 1];
        packet.extend([8, 0, 0, 0, 0xab, 0xcd, 0, 1]);
        let (key, message) = request(&packet).unwrap();
        assert_eq!((key, message.len()), (KEY, 8));
        for length in 0..packet.len() {
            assert_eq!(request(&packet[..length]), None);
        }
        packet[20] = 0;
        assert_eq!(request(&packet), None, "an answer");
        packet[20] = 8;
        packet[9] = 6;
        assert_eq!(request(&packet), None, "TCP");
    }

    #[test]
    fn the_newer_echo_requests_are_taken_as_well() {
        let pod = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 2);
        let far = Ipv6Addr::LOCALHOST;
        let header = [&[0x60, 0, 0, 0, 0, 9, 58, 64][..], &pod.octets(), &far.octets()].concat();
        let packet = [&header[..], &[128, 0, 0, 0, 1, 2, 0, 7, 42]].concat();
        let (key, message) = request(&packet).unwrap();
        assert_eq!((key.pod, key.far, message.len()), (pod.into(), far.into(), 9));
        assert_eq!(request(&packet[..45]), None);
    }
}
