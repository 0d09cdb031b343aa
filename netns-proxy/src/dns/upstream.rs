//! Forwards queries that the cluster cannot answer to the host's name servers or to those of a stub domain,
//! and caches the answers briefly.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RData, RecordType},
};
use parking_lot::Mutex;
use skiff_socket::budget::{Holder, Pool};
use skiff_tasks::shares::Cache;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UdpSocket,
    sync::OnceCell,
    time::{Instant, timeout},
};
use tracing::debug;

use crate::{
    netns::{Namespace, unspecified},
    share::SlotLimiter,
};

/// Limits on concurrent queries, in total and per client. Further ones get SERVFAIL at once.
const MAX_QUERIES: usize = 1024;
const MAX_QUERIES_PER_CLIENT: usize = 256;

/// The timeouts for one server and for all of them: clients give up after five seconds.
const SERVER_TIMEOUT: Duration = Duration::from_millis(1500);
const TOTAL_TIMEOUT: Duration = Duration::from_millis(4500);

/// The number of servers that one query has time for.
const SERVERS_PER_QUERY: usize = (TOTAL_TIMEOUT.as_millis() / SERVER_TIMEOUT.as_millis()) as usize;
/// How long a server that has timed out is asked last, in a list longer than [`SERVERS_PER_QUERY`]. A shorter
/// list keeps its order: one slow name must not send all others to a fallback that does not know them.
const SILENT_PENALTY: Duration = Duration::from_secs(30);

/// Limits on a cached answer. An answer over TCP can have 4,000 records, which take a megabyte once parsed.
const MAX_CACHED_RECORDS: usize = 32;
const MAX_CACHED_BYTES: usize = 2048;
/// The number of cache entries; most take a few hundred bytes.
const CACHE_ENTRIES: usize = 2048;
/// The longest time in the cache, whatever the answer's TTL.
const MAX_CACHE_TTL: Duration = Duration::from_secs(30);

/// The payload that fits into one unfragmented datagram on any path (DNS flag day 2020).
const PAYLOAD: u16 = 1232;

/// How long the failure of a stub domain's query is cached, so that the retries of a forwarding loop do not
/// start it again.
const FAILURE_TTL: Duration = Duration::from_secs(2);

/// A name server.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub address: SocketAddr,
    /// The address in the node namespace from which a pod or Service is queried; with `None` the query is
    /// sent from the host's namespace.
    pub source: Option<IpAddr>,
}

/// The servers of a stub domain.
pub(crate) struct Stub {
    pub targets: Arc<[Target]>,
    /// The server that answered last; `None` if the order is fixed.
    first: Option<AtomicUsize>,
}

impl Stub {
    pub fn new(targets: Vec<Target>, is_sequential: bool) -> Self {
        Self {
            targets: targets.into(),
            first: (!is_sequential).then(AtomicUsize::default),
        }
    }
}

/// The result of a query in progress.
type PendingQuery = Arc<OnceCell<Option<Message>>>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    /// The servers of a stub domain, so that a new configuration gets no old answers.
    stub: Option<Arc<[Target]>>,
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
    /// The length and mtime of the file that the addresses were read from.
    version: Option<(u64, SystemTime)>,
    addresses: Arc<[Target]>,
}

pub(crate) struct Upstream {
    host: Arc<Namespace>,
    node: Arc<Namespace>,
    resolv_conf: PathBuf,
    /// This server's own address: querying it would loop forever.
    own: SocketAddr,
    servers: Mutex<Servers>,
    /// The server that answered last is asked first.
    first: AtomicUsize,
    cache: Mutex<Cache<Key, CacheEntry>>,
    /// Whether the cache also serves the answers of the servers in `resolv_conf`.
    caches_all: AtomicBool,
    /// The queries that wait for stub domains. Each holds a slot.
    pending: Mutex<HashMap<Key, PendingQuery>>,
    slots: Arc<SlotLimiter>,
    /// The slots for stub domains. They get only half of all slots, so that a silent stub domain leaves room
    /// for other names.
    stub_slots: Arc<SlotLimiter>,
    /// The last timeout of each server that has not answered since.
    timed_out: Mutex<HashMap<Target, Instant>>,
}

impl Upstream {
    pub fn new(host: Arc<Namespace>, node: Arc<Namespace>, resolv_conf: PathBuf, own: SocketAddr) -> Self {
        Self {
            host,
            node,
            resolv_conf,
            own,
            servers: Mutex::default(),
            first: AtomicUsize::new(0),
            cache: Mutex::new(Cache::new(CACHE_ENTRIES, MAX_CACHE_TTL)),
            caches_all: AtomicBool::new(true),
            pending: Mutex::default(),
            slots: SlotLimiter::budgeted(MAX_QUERIES, MAX_QUERIES_PER_CLIENT, Pool::Dns, 1),
            stub_slots: SlotLimiter::new(MAX_QUERIES / 2, MAX_QUERIES_PER_CLIENT / 2),
            timed_out: Mutex::default(),
        }
    }

    pub fn stop_caching(&self) {
        self.caches_all.store(false, Ordering::Relaxed);
    }

    /// Resolves `query` from the cache or a server. Returns `None` if no server gave a usable answer in time,
    /// or `client` has no slot left. The answer's ID is arbitrary.
    pub async fn resolve(
        &self,
        client: IpAddr,
        query: &Query,
        dnssec: bool,
        stub: Option<&Stub>,
    ) -> Option<Message> {
        let key = Key {
            stub: stub.map(|stub| Arc::clone(&stub.targets)),
            name: query.name().to_lowercase(),
            kind: query.query_type(),
            dnssec,
        };
        let uses_cache = stub.is_some() || self.caches_all.load(Ordering::Relaxed);
        if uses_cache && let Some(message) = self.cached(&key, Instant::now()) {
            return Some(message);
        }
        let _slot = self.slots.take(client)?;
        if let Some(stub) = stub {
            let _stub_slot = self.stub_slots.take(client)?;
            return self.ask_stub(client, stub, &key, query).await;
        }
        let servers = self.servers();
        let message = timeout(
            TOTAL_TIMEOUT,
            self.ask_all(&servers, Some(&self.first), query, dnssec),
        )
        .await
        .ok()??;
        if uses_cache {
            self.keep(client, key, &message, keep_for(&message));
        }
        Some(message)
    }

    /// Queries a stub domain, sharing one exchange among equal queries. A query that a server sends back here
    /// therefore waits, and does not go round again.
    async fn ask_stub(&self, client: IpAddr, stub: &Stub, key: &Key, query: &Query) -> Option<Message> {
        let pending = Arc::clone(self.pending.lock().entry(key.clone()).or_default());
        let exchange = || async move {
            let asking = self.ask_all(&stub.targets, stub.first.as_ref(), query, key.dnssec);
            let found = timeout(TOTAL_TIMEOUT, asking).await.ok().flatten();
            if let Some(message) = &found {
                self.keep(client, key.clone(), message, keep_for(message));
            } else {
                let failure = Message::error_msg(0, OpCode::Query, ResponseCode::ServFail);
                self.keep(client, key.clone(), &failure, Some(FAILURE_TTL));
            }
            self.pending.lock().remove(key);
            found
        };
        pending.get_or_init(exchange).await.clone()
    }

    fn cached(&self, key: &Key, now: Instant) -> Option<Message> {
        let mut cache = self.cache.lock();
        let kept = cache.get(key)?;
        if kept.until <= now {
            cache.remove(key);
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

    /// Caches an answer in the share of the namespace of `client`, or else of its address.
    fn keep(&self, client: IpAddr, key: Key, message: &Message, time: Option<Duration>) {
        let Some(time) = time else { return };
        let now = Instant::now();
        let client = Holder::pod(client);
        self.cache.lock().insert(
            client.pod_namespace().unwrap_or(client),
            key,
            CacheEntry {
                message: message.clone(),
                since: now,
                until: now + time,
            },
        );
    }

    /// Returns the servers that `resolv.conf` currently lists.
    fn servers(&self) -> Arc<[Target]> {
        let version = std::fs::metadata(&self.resolv_conf)
            .and_then(|meta| Ok((meta.len(), meta.modified()?)))
            .ok();
        let mut servers = self.servers.lock();
        // The servers of a file that has disappeared stay in use until it is back.
        if version.is_none() && servers.version.is_some() {
            return Arc::clone(&servers.addresses);
        }
        // An interface that is recreated, as a VPN's is, keeps its name and gets another index.
        let has_zone =
            |server: &Target| matches!(server.address, SocketAddr::V6(v6) if v6.ip().is_unicast_link_local());
        if servers.version != version || version.is_none() || servers.addresses.iter().any(has_zone) {
            let text = match std::fs::read(&self.resolv_conf) {
                Ok(bytes) => {
                    servers.version = version;
                    String::from_utf8_lossy(&bytes).into_owned()
                }
                // The version is not recorded, so that the next query reads the file again.
                Err(error) => {
                    debug!(%error, path = ?self.resolv_conf, "failed to read the name servers");
                    if servers.version.is_some() {
                        return Arc::clone(&servers.addresses);
                    }
                    String::new()
                }
            };
            servers.addresses = parse_servers(&text)
                .into_iter()
                .filter(|&address| address != self.own)
                .map(|address| Target {
                    address,
                    source: None,
                })
                .collect();
        }
        Arc::clone(&servers.addresses)
    }

    /// Queries the servers in turn, and retries silent ones for as long as the caller waits: a datagram may
    /// be lost, and a server that had to recurse has the answer by the second query.
    async fn ask_all(
        &self,
        servers: &[Target],
        latest: Option<&AtomicUsize>,
        query: &Query,
        dnssec: bool,
    ) -> Option<Message> {
        let first = latest.map_or(0, |latest| latest.load(Ordering::Relaxed));
        let mut left: Vec<usize> = (0..servers.len())
            .map(|turn| (first + turn) % servers.len())
            .collect();
        {
            let mut timed_out = self.timed_out.lock();
            timed_out.retain(|_, at| at.elapsed() < SILENT_PENALTY);
            if servers.len() > SERVERS_PER_QUERY {
                left.sort_by_key(|&index| timed_out.get(&servers[index]).copied());
            }
        }
        while !left.is_empty() {
            let mut silent = Vec::new();
            let mut refusal = None;
            for index in left {
                let server = servers[index].address;
                match timeout(SERVER_TIMEOUT, self.ask(servers[index], query, dnssec)).await {
                    Ok(Ok(message)) => match message.metadata.response_code {
                        ResponseCode::NoError | ResponseCode::NXDomain => {
                            self.timed_out.lock().remove(&servers[index]);
                            if let Some(latest) = latest {
                                latest.store(index, Ordering::Relaxed);
                            }
                            return Some(message);
                        }
                        _ => refusal = Some(message),
                    },
                    Ok(Err(error)) => debug!(%server, %error, "name server failed"),
                    Err(_) => {
                        debug!(%server, "name server did not answer");
                        self.timed_out.lock().insert(servers[index], Instant::now());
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

    async fn ask(&self, target: Target, query: &Query, dnssec: bool) -> io::Result<Message> {
        let server = target.address;
        let from = target.source.map(|ip| SocketAddr::new(ip, 0));
        let namespace = if from.is_some() { &self.node } else { &self.host };
        // A separate socket has its own port, so an answer cannot be forged by guessing the ID alone.
        let any = SocketAddr::new(unspecified(server.ip()), 0);
        let question = question(query, dnssec);
        let bytes = question.to_vec().map_err(io::Error::other)?;
        let socket = namespace.udp_socket(from.unwrap_or(any)).await?;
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
                // The answer is truncated, or unparsable because it was, so fetch the whole answer over TCP.
                _ => break,
            }
        }
        let mut stream = namespace.tcp_connect(server, from).await?;
        let prefix = u16::try_from(bytes.len()).map_err(io::Error::other)?;
        stream.write_all(&prefix.to_be_bytes()).await?;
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
    let sections = [&message.answers, &message.authorities, &message.additionals];
    let weights = sections.into_iter().flatten().map(|record| match &record.data {
        // Each string takes memory, even an empty one.
        RData::TXT(text) => text.txt_data.len().max(1),
        _ => 1,
    });
    if weights.sum::<usize>() > MAX_CACHED_RECORDS || message.to_vec().ok()?.len() > MAX_CACHED_BYTES {
        return None;
    }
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

/// Returns the name servers that the C library would ask, given this file. Zones are looked up in the calling
/// thread's network namespace. Source: resolv.conf(5).
pub fn name_servers(resolv_conf: &Path) -> Vec<SocketAddr> {
    // A file that cannot be read lists no server, so the default applies for this call.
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
    use hickory_proto::rr::{
        Record,
        rdata::{SOA, TXT},
    };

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

    #[test]
    fn large_answers_are_not_cached() {
        let is_cached = |records: usize, strings: usize, bytes: usize| {
            let mut message = Message::response(7, OpCode::Query);
            let text = RData::TXT(TXT::try_new(std::iter::repeat_n(vec![b'a'; bytes], strings)).unwrap());
            message.answers = vec![Record::from_rdata(Name::root(), 60, text); records];
            keep_for(&message).is_some()
        };
        assert!(is_cached(MAX_CACHED_RECORDS, 1, 4));
        assert!(!is_cached(MAX_CACHED_RECORDS + 1, 1, 4));
        assert!(!is_cached(1, 1000, 0));
        assert!(!is_cached(10, 1, 255));
    }

    const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn upstream() -> Upstream {
        let here = Namespace::current("test").unwrap();
        Upstream::new(Arc::clone(&here), here, PathBuf::new(), (CLIENT, 53).into())
    }

    async fn name_server() -> (UdpSocket, Target) {
        let socket = UdpSocket::bind((CLIENT, 0)).await.unwrap();
        let address = socket.local_addr().unwrap();
        let source = Some(CLIENT);
        (socket, Target { address, source })
    }

    fn query(name: &str) -> Query {
        Query::query(Name::from_ascii(name).unwrap(), RecordType::A)
    }

    async fn answer_once(socket: &UdpSocket) {
        let mut buffer = [0_u8; 512];
        let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
        let question = Message::from_vec(&buffer[..length]).unwrap();
        let mut answer = Message::response(question.metadata.id, OpCode::Query);
        answer.add_answer(Record::from_rdata(
            question.queries[0].name().clone(),
            60,
            CLIENT.into(),
        ));
        answer.queries = question.queries;
        socket.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
    }

    #[tokio::test]
    async fn without_the_cache_every_query_reaches_the_server() {
        let (server, target) = name_server().await;
        let upstream = upstream();
        // The servers of a file that has disappeared stay in use.
        *upstream.servers.lock() = Servers {
            version: Some((0, SystemTime::UNIX_EPOCH)),
            addresses: [target].into(),
        };
        let query = query("registry.");
        let resolve = || upstream.resolve(CLIENT, &query, false, None);
        tokio::join!(resolve(), answer_once(&server));
        assert!(resolve().await.is_some(), "the answer is cached");
        upstream.stop_caching();
        let (found, asked) = tokio::join!(resolve(), timeout(TOTAL_TIMEOUT, answer_once(&server)));
        assert!(found.is_some() && asked.is_ok());
    }

    #[tokio::test]
    async fn a_server_that_has_timed_out_is_asked_last_only_in_a_long_list() {
        assert_eq!(
            tokio::join!(queries_to_silent_first_of(3), queries_to_silent_first_of(4)),
            (2, 1)
        );
    }

    /// Resolves two names, and returns how many queries the first of `servers` got.
    async fn queries_to_silent_first_of(servers: usize) -> usize {
        let (silent, first) = name_server().await;
        let (working, second) = name_server().await;
        let upstream = upstream();
        let stub = Stub::new([vec![first], vec![second; servers - 1]].concat(), true);
        for query in ["a.test.", "b.test."].map(query) {
            let (found, ()) = tokio::join!(
                upstream.resolve(CLIENT, &query, false, Some(&stub)),
                answer_once(&working)
            );
            assert_eq!(found.unwrap().answers.len(), 1);
        }
        let silent = silent.into_std().unwrap();
        std::iter::from_fn(|| silent.recv(&mut [0; 512]).ok()).count()
    }

    #[tokio::test]
    async fn a_silent_stub_domain_leaves_slots_and_the_cache_needs_none() {
        let (socket, target) = name_server().await;
        let upstream = upstream();
        let stub = Stub::new(vec![target], false);
        let cached = query("a.test.");
        let unanswered = query("b.test.");
        let resolve = |query| upstream.resolve(CLIENT, query, false, Some(&stub));
        tokio::join!(resolve(&cached), answer_once(&socket));
        let mut flood: Vec<_> = (0..MAX_QUERIES_PER_CLIENT)
            .map(|_| Box::pin(resolve(&unanswered)))
            .collect();
        let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
        flood.retain_mut(|query| query.as_mut().poll(&mut cx).is_pending());
        let rest: Vec<_> = std::iter::from_fn(|| upstream.slots.take(CLIENT)).collect();
        assert_eq!(rest.len(), MAX_QUERIES_PER_CLIENT / 2);
        assert_eq!(resolve(&cached).await.unwrap().answers.len(), 1);
    }

    #[tokio::test]
    async fn a_query_that_comes_back_from_a_stub_domain_is_not_sent_again() {
        let (socket, target) = name_server().await;
        let upstream = upstream();
        let stub = Stub::new(vec![target], false);
        let query = query("a.test.");
        // The server answers only once, so a second exchange would fail.
        let server = async {
            let mut buffer = [0_u8; 512];
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            // Set the QR bit, which makes the query a response.
            buffer[2] |= 0x80;
            let (looped, sent) = tokio::join!(
                upstream.resolve(CLIENT, &query, false, Some(&stub)),
                socket.send_to(&buffer[..length], client)
            );
            sent.unwrap();
            looped
        };
        let (first, looped) = tokio::join!(upstream.resolve(CLIENT, &query, false, Some(&stub)), server);
        assert_eq!(first.unwrap().metadata.id, looped.unwrap().metadata.id);
        assert!(upstream.pending.lock().is_empty());
    }

    #[tokio::test]
    async fn the_servers_stay_while_their_file_cannot_be_read() {
        let path = std::env::temp_dir().join(format!("skiff-resolv-{:x}", rand::random::<u64>()));
        let mut upstream = upstream();
        upstream.resolv_conf.clone_from(&path);
        let servers = || Vec::from_iter(upstream.servers().iter().map(|server| server.address.to_string()));
        std::fs::write(&path, "nameserver 192.0.2.1\n").unwrap();
        let before = servers();
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        let after = servers();
        std::fs::remove_dir(&path).unwrap();
        assert_eq!([before, after], [["192.0.2.1:53"]; 2]);
    }
}
