//! The listening TCP sockets of pods, read on request for `skiff why` and the dashboard.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
};

use skiff_pod::Pods;
use skiff_pod_spec::pod;
use tokio::sync::Mutex;

/// For each pod and address family.
const MAX_SOCKETS: usize = 1024;
const TCP_LISTEN: &str = "0A";

/// Returns the addresses by pod UID, for one namespace or all. It leaves out `hostNetwork` pods, and those whose list would be incomplete.
pub(super) async fn report(pods: &Pods, namespace: Option<&str>) -> io::Result<serde_json::Value> {
    // Each read may walk the kernel's whole connection table.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());
    let turn = ONE_AT_A_TIME.lock().await;
    let supervisors = Vec::from_iter(pods.list().into_iter().filter_map(|pod| {
        let own = pod.metadata.namespace.as_deref()?;
        if pod::host_network(&pod) || namespace.is_some_and(|wanted| wanted != own) {
            return None;
        }
        let state = pods.find(own, pod::name(&pod))?;
        Some((state.pod().metadata.uid.clone()?, state.supervisor()?.pid()))
    }));
    let read = move || {
        let _turn = turn;
        let found = supervisors
            .into_iter()
            .filter_map(|(uid, pid)| Some((uid, of_process(pid)?)));
        Ok(serde_json::json!(BTreeMap::from_iter(found)))
    };
    skiff_tasks::offload::blocking(read).await
}

fn of_process(pid: u32) -> Option<BTreeSet<SocketAddr>> {
    let open = |table| File::open(format!("/proc/{pid}/net/{table}")).map(BufReader::new);
    let mut found = match open("tcp6") {
        // A kernel without IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        table => parse(table.ok()?)?,
    };
    found.extend(parse(open("tcp").ok()?)?);
    Some(found)
}

/// Stops at the first connection, because the kernel lists the listeners first.
fn parse(table: impl BufRead) -> Option<BTreeSet<SocketAddr>> {
    let mut found = BTreeSet::new();
    for (index, line) in table.lines().enumerate().skip(1) {
        let line = line.ok().filter(|_| index <= MAX_SOCKETS)?;
        let mut fields = line.split_whitespace();
        let (ip, port) = fields.nth(1)?.split_once(':')?;
        if fields.nth(1)? != TCP_LISTEN {
            break;
        }
        // An address is printed as 32-bit words in the host's byte order.
        let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
        let ip = match ip.len() {
            8 => IpAddr::from(word(0)?),
            _ => {
                IpAddr::from(<[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].concat()).ok()?)
            }
        };
        found.insert(SocketAddr::new(
            ip.to_canonical(),
            u16::from_str_radix(port, 16).ok()?,
        ));
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listeners_are_found_and_connections_are_not() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let found = of_process(std::process::id()).unwrap();
        assert!(found.contains(&server.local_addr().unwrap()));
        assert!(!found.contains(&client.local_addr().unwrap()));
        let flood = "0: 00000000:0050 00000000:0000 0A\n".repeat(MAX_SOCKETS + 2);
        assert_eq!(parse(flood.as_bytes()), None);
    }
}
