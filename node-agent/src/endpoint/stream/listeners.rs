//! The listening TCP sockets of pods, read on request for `skiff why` and the dashboard.
//!
//! The sockets come from sock_diag(7), because each read of `/proc/PID/net/tcp` walks the connection table of
//! the whole host.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read as _, Write as _},
    net::{IpAddr, SocketAddr},
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink};
use skiff_pod::{Pods, model::Sandbox};
use skiff_pod_spec::pod;
use skiff_traffic::Traffic;

/// The most sockets that are reported for one pod.
const MAX_SOCKETS: usize = 1024;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP: u16 = 0x301;
const IPPROTO_TCP: u8 = 6;
const TCPF_LISTEN: u32 = 1 << 10;

/// Returns the listening addresses by pod UID, for one namespace or all. Leaves out `hostNetwork` pods, and
/// pods with too many sockets.
pub(super) async fn report(
    pods: &Pods,
    traffic: &Traffic,
    namespace: Option<&str>,
) -> io::Result<serde_json::Value> {
    let network = traffic.network().await;
    let sandboxes = Vec::from_iter(pods.list().into_iter().filter_map(|pod| {
        let own = pod
            .metadata
            .namespace
            .as_deref()
            .filter(|own| namespace.is_none_or(|wanted| wanted == *own))?;
        let state = pods.find(own, pod::name(&pod))?;
        let Sandbox::Ready(Some(ip)) = state.view().sandbox else {
            return None;
        };
        Some((state.pod().metadata.uid.clone()?, network.pod(ip.v4.into())?))
    }));
    let mut found = BTreeMap::new();
    for (uid, netns) in sandboxes {
        if let Some(sockets) = netns.run(|| list(MAX_SOCKETS)).await?? {
            found.insert(uid, sockets);
        }
    }
    Ok(serde_json::json!(found))
}

/// Lists the listeners of this thread's network namespace, unless they exceed `limit`. The kernel answers
/// without blocking.
fn list(limit: usize) -> io::Result<Option<BTreeSet<SocketAddr>>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let mut socket = File::from(rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        flags,
        Some(netlink::SOCK_DIAG),
    )?);
    let mut found = Vec::new();
    let mut buffer = vec![0; 32 << 10];
    'families: for family in [AddressFamily::INET, AddressFamily::INET6] {
        // The request is an `nlmsghdr` followed by an `inet_diag_req_v2`.
        let head = [
            &72u32.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &DUMP.to_ne_bytes(),
            &[0; 8],
        ];
        let body = [
            &[family.as_raw() as u8, IPPROTO_TCP, 0, 0][..],
            &TCPF_LISTEN.to_ne_bytes(),
            &[0; 48],
        ];
        socket.write_all(&[head.concat(), body.concat()].concat())?;
        while found.len() <= limit {
            let length = socket.read(&mut buffer)?;
            let mut rest = &buffer[..length];
            while !rest.is_empty() {
                // The last message and an error both carry a negated errno.
                if u16::from_ne_bytes(field(rest, 4)?) != SOCK_DIAG_BY_FAMILY {
                    match i32::from_ne_bytes(field(rest, 16)?) {
                        0.. => continue 'families,
                        code => return Err(io::Error::from_raw_os_error(-code)),
                    }
                }
                // These offsets are the source port and address of `inet_diag_msg`.
                let ip = match family {
                    AddressFamily::INET => IpAddr::from(field::<4>(rest, 24)?),
                    _ => IpAddr::from(field::<16>(rest, 24)?).to_canonical(),
                };
                found.push(SocketAddr::new(ip, u16::from_be_bytes(field(rest, 20)?)));
                let size = u32::from_ne_bytes(field(rest, 0)?).next_multiple_of(4);
                rest = rest.get(size as usize..).unwrap_or_default();
            }
        }
        break;
    }
    Ok((found.len() <= limit).then(|| found.into_iter().collect()))
}

fn field<const N: usize>(message: &[u8], offset: usize) -> io::Result<[u8; N]> {
    let bytes = message.get(offset..).and_then(<[u8]>::first_chunk);
    bytes.copied().ok_or(io::ErrorKind::UnexpectedEof.into())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listeners_are_found_and_connections_are_not() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let found = list(usize::MAX).unwrap().unwrap();
        assert!(found.contains(&server.local_addr().unwrap()));
        assert!(!found.contains(&client.local_addr().unwrap()));
        assert_eq!(list(0).unwrap(), None);
    }
}
