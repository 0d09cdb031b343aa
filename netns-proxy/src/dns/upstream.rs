//! Forwards queries that the cluster cannot answer to the host's name servers, from the host's namespace, and caches the answers
//! briefly.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RData, RecordType},
};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    time::{Instant, timeout},
};
use tracing::debug;

use crate::netns::Namespace;

/// The timeouts for one server and for all of them: clients give up after five seconds.
const SERVER_TIMEOUT: Duration = Duration::from_millis(1500);
const TOTAL_TIMEOUT: Duration = Duration::from_millis(4500);

/// Cache entries; each is a few hundred bytes.
const CACHE_ENTRIES: NonZeroUsize = NonZeroUsize::new(2048).unwrap();
/// Caps the time in the cache, whatever the answer's TTL.
const MAX_CACHE_TTL: Duration = Duration::from_secs(30);

/// The payload that fits into one unfragmented datagram on any path (DNS flag day 2020).
const PAYLOAD: u16 = 1232;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    name: Name,
    kind: RecordType,
    dnssec: bool,
}

struct CacheEntry {
    message: Message,
    since: Instant,
    until: Instant,
}

#[derive(Default)]
struct Servers {
    /// Length and mtime of the file that they were read from.
    version: Option<(u64, SystemTime)>,
    addresses: Arc<[SocketAddr]>,
}

pub(crate) struct Upstream {
    host: Arc<Namespace>,
    resolv_conf: PathBuf,
    /// This server's own address: querying it would loop forever.
    own: SocketAddr,
    servers: Mutex<Servers>,
    /// The server that answered last is asked first.
    first: AtomicUsize,
    cache: Mutex<LruCache<Key, CacheEntry>>,
}

impl Upstream {
    pub fn new(host: Arc<Namespace>, resolv_conf: PathBuf, own: SocketAddr) -> Self {
        Self {
            host,
            resolv_conf,
            own,
            servers: Mutex::default(),
            first: AtomicUsize::new(0),
            cache: Mutex::new(LruCache::new(CACHE_ENTRIES)),
        }
    }

    /// Resolves `query` from the cache or a server. Returns `None` if no server gave a usable answer in time. The answer's ID is
    /// arbitrary.
    pub async fn resolve(&self, query: &Query, dnssec: bool) -> Option<Message> {
        let key = Key {
            name: query.name().to_lowercase(),
            kind: query.query_type(),
            dnssec,
        };
        if let Some(message) = self.cached(&key, Instant::now()) {
            return Some(message);
        }
        let servers = self.servers();
        let message = timeout(TOTAL_TIMEOUT, self.ask_all(&servers, query, dnssec))
            .await
            .ok()??;
        self.keep(key, &message);
        Some(message)
    }

    fn cached(&self, key: &Key, now: Instant) -> Option<Message> {
        let mut cache = self.cache.lock();
        let kept = cache.get(key)?;
        if kept.until <= now {
            cache.pop(key);
            return None;
        }
        let mut message = kept.message.clone();
        let age = u32::try_from((now - kept.since).as_secs()).unwrap_or(u32::MAX);
        let sections = [
            &mut message.answers,
            &mut message.authorities,
            &mut message.additionals,
        ];
        for record in sections.into_iter().flatten() {
            record.decrement_ttl(age);
        }
        Some(message)
    }

    fn keep(&self, key: Key, message: &Message) {
        let Some(time) = keep_for(message) else { return };
        let now = Instant::now();
        self.cache.lock().put(
            key,
            CacheEntry {
                message: message.clone(),
                since: now,
                until: now + time,
            },
        );
    }

    /// Returns the servers that the file currently lists.
    fn servers(&self) -> Arc<[SocketAddr]> {
        let version = std::fs::metadata(&self.resolv_conf)
            .and_then(|meta| Ok((meta.len(), meta.modified()?)))
            .ok();
        let mut servers = self.servers.lock();
        // An interface that is recreated, as a VPN's is, keeps its name and gets another index.
        let has_zone =
            |server: &SocketAddr| matches!(server, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local());
        if servers.version != version || version.is_none() || servers.addresses.iter().any(has_zone) {
            servers.addresses = name_servers(&self.resolv_conf)
                .into_iter()
                .filter(|&address| address != self.own)
                .collect();
            servers.version = version;
        }
        Arc::clone(&servers.addresses)
    }

    /// Queries the servers in turn, and retries silent ones for as long as the caller waits: a datagram may be lost, and a server that
    /// had to recurse has the answer by the second query.
    async fn ask_all(&self, servers: &[SocketAddr], query: &Query, dnssec: bool) -> Option<Message> {
        let first = self.first.load(Ordering::Relaxed);
        let mut left: Vec<usize> = (0..servers.len())
            .map(|turn| (first + turn) % servers.len())
            .collect();
        while !left.is_empty() {
            let mut silent = Vec::new();
            let mut refusal = None;
            for index in left {
                let server = servers[index];
                match timeout(SERVER_TIMEOUT, self.ask(server, query, dnssec)).await {
                    Ok(Ok(message)) => match message.metadata.response_code {
                        ResponseCode::NoError | ResponseCode::NXDomain => {
                            self.first.store(index, Ordering::Relaxed);
                            return Some(message);
                        }
                        _ => refusal = Some(message),
                    },
                    Ok(Err(error)) => debug!(%server, %error, "name server failed"),
                    Err(_) => {
                        debug!(%server, "name server did not answer");
                        silent.push(index);
                    }
                }
            }
            if refusal.is_some() {
                return refusal;
            }
            left = silent;
        }
        None
    }

    async fn ask(&self, server: SocketAddr, query: &Query, dnssec: bool) -> io::Result<Message> {
        // A separate socket has its own port, so an answer cannot be forged by guessing the ID alone.
        let any = match server.ip() {
            IpAddr::V4(_) => SocketAddr::from(([0_u8; 4], 0)),
            IpAddr::V6(_) => SocketAddr::from(([0_u16; 8], 0)),
        };
        let question = question(query, dnssec);
        let bytes = question.to_vec().map_err(io::Error::other)?;
        let socket = self.host.udp_socket(any).await?;
        socket.connect(server)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.send(&bytes).await?;
        let mut buffer = vec![0; 4096];
        loop {
            crate::udp::readable(&socket).await?;
            let length = match socket.try_recv(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                other => other?,
            };
            match Message::from_vec(&buffer[..length]) {
                Ok(answer) if !answers(&answer, &question) => {}
                Ok(answer) if !answer.metadata.truncation => return Ok(answer),
                // Truncated, or unparsable because it was: fetch the whole answer over TCP.
                _ => break,
            }
        }
        let mut stream = self.host.tcp_connect(server, None).await?;
        stream
            .write_all(
                &u16::try_from(bytes.len())
                    .map_err(io::Error::other)?
                    .to_be_bytes(),
            )
            .await?;
        stream.write_all(&bytes).await?;
        let length = stream.read_u16().await?;
        buffer.resize(usize::from(length), 0);
        stream.read_exact(&mut buffer).await?;
        let answer = Message::from_vec(&buffer).map_err(io::Error::other)?;
        if answers(&answer, &question) {
            Ok(answer)
        } else {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}

fn question(query: &Query, dnssec: bool) -> Message {
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(query.clone());
    let mut edns = Edns::new();
    edns.set_max_payload(PAYLOAD);
    edns.set_dnssec_ok(dnssec);
    message.set_edns(edns);
    message
}

fn answers(answer: &Message, question: &Message) -> bool {
    answer.metadata.message_type == MessageType::Response
        && answer.metadata.id == question.metadata.id
        && answer.queries == question.queries
}

/// Returns how long an answer may be cached: its shortest TTL, or the SOA's negative TTL (RFC 2308).
fn keep_for(message: &Message) -> Option<Duration> {
    let found = match message.metadata.response_code {
        ResponseCode::NoError => !message.answers.is_empty(),
        ResponseCode::NXDomain => false,
        _ => return None,
    };
    let seconds = if found {
        message.answers.iter().map(|record| record.ttl).min()
    } else {
        message.authorities.iter().find_map(|record| match &record.data {
            RData::SOA(soa) => Some(record.ttl.min(soa.minimum)),
            _ => None,
        })
    };
    seconds
        .filter(|&seconds| seconds > 0)
        .map(|seconds| Duration::from_secs(seconds.into()).min(MAX_CACHE_TTL))
}

/// Returns the name servers that the C library would ask, given this file. Zones are looked up in the calling thread's network
/// namespace. Source: resolv.conf(5).
pub fn name_servers(resolv_conf: &Path) -> Vec<SocketAddr> {
    parse_servers(&String::from_utf8_lossy(
        &std::fs::read(resolv_conf).unwrap_or_default(),
    ))
}

fn parse_servers(text: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|&word| word == "nameserver")?;
        let word = words.next()?;
        let Some((address, zone)) = word.split_once('%') else {
            return Some(SocketAddr::new(word.parse().ok()?, 53));
        };
        let index = nix::net::if_::if_nametoindex(zone)
            .ok()
            .or_else(|| zone.parse().ok());
        Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, index.unwrap_or(0)).into())
    };
    let mut servers: Vec<SocketAddr> = text.lines().filter_map(server).collect();
    if servers.is_empty() {
        servers.push((Ipv4Addr::LOCALHOST, 53).into());
    }
    servers
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Record, rdata::SOA};

    use super::*;

    #[test]
    fn name_servers_are_read_with_their_zones_and_default_to_this_machine() {
        let servers = |text| Vec::from_iter(parse_servers(text).iter().map(ToString::to_string));
        let text = "# nameserver 1.1.1.1\nsearch example.org\nnameserver 127.0.0.53\n nameserver\t::1 # x\n\
                    nameserver fe80::1%lo\nnameserver fe80::2%7\noptions edns0\n";
        assert_eq!(
            servers(text),
            ["127.0.0.53:53", "[::1]:53", "[fe80::1%1]:53", "[fe80::2%7]:53"]
        );
        assert_eq!(
            servers("search example.org\nnameserver nonsense\n"),
            ["127.0.0.1:53"]
        );
    }

    #[test]
    fn absence_is_kept_as_long_as_its_zone_says_and_failures_are_not() {
        let name = Name::from_ascii("example.org.").unwrap();
        let answer = |code: ResponseCode| {
            let mut message = Message::new(7, MessageType::Response, OpCode::Query);
            message.metadata.response_code = code;
            message
        };
        let zone = |ttl: u32, minimum: u32| {
            let soa = SOA::new(name.clone(), name.clone(), 1, 2, 3, 4, minimum);
            Record::from_rdata(name.clone(), ttl, RData::SOA(soa))
        };
        for code in [ResponseCode::NXDomain, ResponseCode::NoError] {
            let mut absent = answer(code);
            assert_eq!(keep_for(&absent), None, "{code}: nobody says how long");
            absent.authorities.push(zone(100, 7));
            assert_eq!(keep_for(&absent), Some(Duration::from_secs(7)), "{code}");
            absent.authorities = vec![zone(3600, 3600)];
            assert_eq!(keep_for(&absent), Some(MAX_CACHE_TTL), "{code}");
        }
        let mut failed = answer(ResponseCode::ServFail);
        failed.authorities.push(zone(100, 7));
        assert_eq!(keep_for(&failed), None);
    }
}
