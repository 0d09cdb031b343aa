//! The UDP and TCP sockets of the cluster DNS.
//!
//! This module has its own serve loop over hickory's wire format, because its sockets must be created in the
//! node namespace.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hickory_proto::{
    op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, RecordType},
};
use parking_lot::RwLock;
use rand::seq::SliceRandom as _;
use skiff_socket::budget::Pool;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    time::timeout,
};
use tracing::debug;

use super::{
    AddressFetcher,
    custom::{Custom, restore_name},
    hosts::Hosts,
    upstream::{Stub, Upstream},
    zone::{Answer, Zone, reverse_address},
};
use crate::{
    Fetch,
    share::SlotLimiter,
    succession::{self, Phase},
};

/// Payload limits: without EDNS that of RFC 1035, with EDNS the size that fits into a packet on any path.
const PLAIN_PAYLOAD: u16 = 512;
const MAX_PAYLOAD: u16 = 1232;

/// Longest chain of aliases inside the cluster.
const MAX_ALIASES: usize = 8;

/// Limits on TCP connections, in total and per client, and their idle timeout. Further ones are closed at
/// once.
const MAX_CONNECTIONS: usize = 256;
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
const IDLE: Duration = Duration::from_secs(10);

/// Limits on the queries that wait for endpoints. The timeout is below the 5 s of resolvers.
const MAX_DEFERRED: usize = 4096;
const MAX_DEFERRED_PER_CLIENT: usize = 1024;
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Server {
    zone: Arc<RwLock<Zone>>,
    pub(super) custom: RwLock<Custom>,
    pub(super) nodes: RwLock<Hosts>,
    pub(super) address_fetcher: RwLock<Option<AddressFetcher>>,
    deferred: Arc<SlotLimiter>,
    pub(super) upstream: Upstream,
}

/// Distinguishes the two lookups of a question, which waits for endpoints only once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    First,
    AfterFetch,
}

/// The result of a zone lookup.
enum Lookup {
    /// The answer is complete.
    Ready(Message),
    /// The answer needs upstream servers.
    Upstream(Box<PartialAnswer>),
    /// The answer needs endpoints, after which this question is looked up again.
    Deferred(Arc<Fetch>, Box<Message>),
}

/// A partial answer (perhaps an alias) and the query for the rest.
struct PartialAnswer {
    answer: Message,
    query: Query,
    /// The name in `query` before it was rewritten.
    name: Name,
    stub: Option<Arc<Stub>>,
}

impl Server {
    pub fn new(zone: Arc<RwLock<Zone>>, upstream: Upstream) -> Self {
        Self {
            zone,
            custom: RwLock::default(),
            nodes: RwLock::default(),
            address_fetcher: RwLock::default(),
            deferred: SlotLimiter::new(MAX_DEFERRED, MAX_DEFERRED_PER_CLIENT),
            upstream,
        }
    }

    pub async fn serve_udp(self: Arc<Self>, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut buffer = vec![0; 4096];
        loop {
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
                // An ICMP error about an earlier answer.
                tokio::task::yield_now().await;
                continue;
            };
            let Some(question) = parse(&buffer[..length]) else {
                continue;
            };
            let limit = payload(question.as_ref().ok());
            match self.look_up(question, Pass::First) {
                Lookup::Ready(answer) => send(&socket, client, &answer, limit).await,
                lookup => {
                    let server = Arc::clone(&self);
                    let socket = Arc::clone(&socket);
                    tokio::spawn(async move {
                        let answer = server.finish(client.ip(), lookup).await;
                        send(&socket, client, &answer, limit).await;
                    });
                }
            }
        }
    }

    pub async fn serve_tcp(self: Arc<Self>, listener: TcpListener) {
        let connections = SlotLimiter::budgeted(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT, Pool::Dns, 1);
        loop {
            match listener.accept().await {
                Ok((stream, client)) => {
                    let Some(share) = connections.take(client.ip()) else {
                        continue;
                    };
                    let server = Arc::clone(&self);
                    tokio::spawn(async move {
                        let _share = share;
                        if let Err(error) = server.serve_connection(stream, client.ip()).await {
                            debug!(%error, "DNS connection broke");
                        }
                    });
                }
                Err(error) => {
                    debug!(%error, "accept failed");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream, client: IpAddr) -> std::io::Result<()> {
        loop {
            let length = match timeout(IDLE, stream.read_u16()).await {
                Ok(Ok(length)) => length,
                _ => return Ok(()),
            };
            let mut buffer = vec![0; usize::from(length)];
            timeout(IDLE, stream.read_exact(&mut buffer)).await??;
            let Some(question) = parse(&buffer) else {
                return Ok(());
            };
            let answer = self.finish(client, self.look_up(question, Pass::First)).await;
            let bytes = encode(&answer, u16::MAX);
            let mut framed = Vec::with_capacity(bytes.len() + 2);
            framed.extend(u16::try_from(bytes.len()).unwrap_or(0).to_be_bytes());
            framed.extend(bytes);
            timeout(IDLE, stream.write_all(&framed)).await??;
            // A draining process closes the connection, because its records are not updated any more.
            if succession::phase() == Phase::Draining {
                return Ok(());
            }
        }
    }

    /// Completes a lookup by waiting for the endpoints or the upstream answer that it lacks.
    async fn finish(&self, client: IpAddr, mut lookup: Lookup) -> Message {
        loop {
            match lookup {
                Lookup::Ready(answer) => return answer,
                Lookup::Upstream(asked) => return self.complete(client, *asked).await,
                Lookup::Deferred(fetch, question) => {
                    fetch.ask();
                    if let Some(_share) = self.deferred.take(client) {
                        fetch.wait_for(FETCH_TIMEOUT).await;
                    }
                    lookup = self.look_up(Ok(*question), Pass::AfterFetch);
                }
            }
        }
    }

    /// Returns the request for the PTR records of `name`, if the node may lack some.
    fn fetch_address(&self, name: &Name, nodes: &Hosts) -> Option<Arc<Fetch>> {
        let is_node = nodes.answer(name, RecordType::PTR).is_some();
        self.address_fetcher.read().as_ref()?(reverse_address(name)?, is_node)
    }

    /// Answers from the zone as far as possible.
    fn look_up(&self, question: Result<Message, Message>, pass: Pass) -> Lookup {
        let question = match question {
            Ok(question) => question,
            Err(refusal) => return Lookup::Ready(refusal),
        };
        let [query] = question.queries.as_slice() else {
            return Lookup::Ready(response(&question, ResponseCode::FormErr));
        };
        if question.metadata.op_code != OpCode::Query {
            return Lookup::Ready(response(&question, ResponseCode::NotImp));
        }
        if question.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
            return Lookup::Ready(response(&question, ResponseCode::BADVERS));
        }
        if query.query_class() != DNSClass::IN {
            return Lookup::Ready(response(&question, ResponseCode::Refused));
        }
        let mut answer = response(&question, ResponseCode::NoError);
        let zone = self.zone.read();
        let custom = self.custom.read();
        let nodes = self.nodes.read();
        let mut name = query.name().clone();
        for _ in 0..MAX_ALIASES {
            let Some(route) = custom.route(&zone, &nodes, &name, query.query_type()) else {
                break;
            };
            if pass == Pass::First
                && query.query_type() == RecordType::PTR
                && !zone.is_complete()
                && let Some(fetch) = self.fetch_address(&route.name, &nodes)
            {
                return Lookup::Deferred(fetch, Box::new(question));
            }
            let code = match route.answer {
                Answer::Elsewhere => {
                    let mut rest = Query::query(route.name, query.query_type());
                    rest.set_query_class(DNSClass::IN);
                    return Lookup::Upstream(Box::new(PartialAnswer {
                        answer,
                        query: rest,
                        name,
                        stub: route.stub,
                    }));
                }
                Answer::Alias { alias, target } => {
                    answer.metadata.authoritative = true;
                    answer.add_answer(*alias);
                    name = target;
                    if query.query_type() != RecordType::CNAME {
                        continue;
                    }
                    ResponseCode::NoError
                }
                Answer::Records {
                    mut answers,
                    additionals,
                } => {
                    // Many clients take the first one.
                    answers.shuffle(&mut rand::rng());
                    answer.metadata.authoritative = true;
                    answer.add_answers(answers);
                    answer.add_additionals(additionals);
                    ResponseCode::NoError
                }
                Answer::Deferred(fetch) if pass == Pass::First => {
                    return Lookup::Deferred(fetch, Box::new(question));
                }
                Answer::NotYet | Answer::Deferred(_) => ResponseCode::ServFail,
                negative => {
                    answer.metadata.authoritative = true;
                    answer.add_authority(zone.start_of_authority());
                    if negative == Answer::NoName {
                        ResponseCode::NXDomain
                    } else {
                        ResponseCode::NoError
                    }
                }
            };
            answer.metadata.response_code = code;
            return Lookup::Ready(answer);
        }
        answer.metadata.response_code = ResponseCode::ServFail;
        Lookup::Ready(answer)
    }

    /// Adds the upstream servers' answer.
    async fn complete(&self, client: IpAddr, partial: PartialAnswer) -> Message {
        let PartialAnswer {
            mut answer,
            query,
            name,
            stub,
        } = partial;
        let found = self
            .upstream
            .resolve(client, &query, wants_proof(&answer), stub.as_deref())
            .await;
        match found {
            Some(mut found) => {
                restore_name(&mut found.answers, query.name(), &name);
                answer.metadata.response_code = found.metadata.response_code;
                answer.metadata.authentic_data =
                    found.metadata.authentic_data && answer.answers.is_empty() && *query.name() == name;
                answer.metadata.authoritative = false;
                answer.add_answers(found.answers);
                answer.add_authorities(found.authorities);
                answer.add_additionals(found.additionals);
            }
            None => answer.metadata.response_code = ResponseCode::ServFail,
        }
        answer
    }
}

/// Parses the query in `bytes`, or builds the response to a malformed one. Returns `None` for a message that
/// must not be answered.
fn parse(bytes: &[u8]) -> Option<Result<Message, Message>> {
    match Message::from_vec(bytes) {
        Ok(message) if message.metadata.message_type == MessageType::Query => Some(Ok(message)),
        Ok(_) => None,
        // FORMERR is sent only for a whole header that is not a response's: two such servers would otherwise
        // loop forever.
        Err(_) if bytes.len() >= 12 && bytes[2] & 0x80 == 0 => {
            let id = u16::from_be_bytes([bytes[0], bytes[1]]);
            Some(Err(Message::error_msg(id, OpCode::Query, ResponseCode::FormErr)))
        }
        Err(_) => None,
    }
}

fn response(question: &Message, code: ResponseCode) -> Message {
    let mut answer = Message::response(question.metadata.id, question.metadata.op_code);
    answer.metadata = Metadata::response_from_request(&question.metadata);
    answer.metadata.recursion_available = true;
    answer.metadata.response_code = code;
    answer.queries.clone_from(&question.queries);
    if let Some(asked) = &question.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_PAYLOAD);
        edns.set_dnssec_ok(asked.flags().dnssec_ok);
        answer.set_edns(edns);
    }
    answer
}

/// Whether the client checks signatures.
fn wants_proof(answer: &Message) -> bool {
    let edns = answer.edns.as_ref();
    edns.is_some_and(|edns| edns.flags().dnssec_ok)
}

/// Returns the client's UDP payload limit.
fn payload(question: Option<&Message>) -> u16 {
    let asked = question
        .and_then(|question| question.edns.as_ref())
        .map(Edns::max_payload);
    asked.unwrap_or(PLAIN_PAYLOAD).clamp(PLAIN_PAYLOAD, MAX_PAYLOAD)
}

/// Encodes the answer in at most `limit` bytes. Additional records are dropped first, then as many answers as
/// needed, which sets the truncation bit (RFC 2181, section 9). Dropping DNSSEC proofs, or the records needed
/// to cache a negative answer, sets it too.
fn encode(answer: &Message, limit: u16) -> Vec<u8> {
    let bytes = answer.to_vec().unwrap_or_else(|error| {
        debug!(%error, "DNS answer cannot be encoded");
        let mut failure = Message::error_msg(
            answer.metadata.id,
            answer.metadata.op_code,
            ResponseCode::ServFail,
        );
        failure.queries.clone_from(&answer.queries);
        failure.to_vec().unwrap_or_default()
    });
    let fits = |bytes: &Vec<u8>| bytes.len() <= usize::from(limit);
    if fits(&bytes) {
        return bytes;
    }
    let lacks_proof = !answer.authorities.is_empty() && (answer.answers.is_empty() || wants_proof(answer));
    let with = |count: usize| {
        // Header and question, which always fit.
        let mut cut = answer.truncate();
        cut.metadata.truncation = lacks_proof || count < answer.answers.len();
        cut.add_answers(answer.answers[..count].iter().cloned());
        cut.to_vec().unwrap_or_default()
    };
    let all = with(answer.answers.len());
    if fits(&all) {
        return all;
    }
    let mut most = 0;
    let mut too_many = answer.answers.len();
    while most + 1 < too_many {
        let middle = usize::midpoint(most, too_many);
        if fits(&with(middle)) {
            most = middle;
        } else {
            too_many = middle;
        }
    }
    with(most)
}

async fn send(socket: &UdpSocket, client: SocketAddr, answer: &Message, limit: u16) {
    if let Err(error) = socket.send_to(&encode(answer, limit), client).await {
        debug!(%client, %error, "DNS answer not sent");
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{RData, Record};

    use super::*;

    #[test]
    fn a_long_response_loses_its_answer_records_last() {
        let name = Name::from_ascii("db.default.svc.cluster.local.").unwrap();
        let records = |count: u8| {
            let address = |last| RData::from(IpAddr::from([10, 42, 0, last]));
            (0..count).map(move |last| (last, address(last)))
        };
        let with_authorities = |answers: u8, authorities: u8, additionals: u8| {
            let mut message = Message::response(7, OpCode::Query);
            message.add_query(Query::query(name.clone(), RecordType::A));
            let record = |(_, data)| Record::from_rdata(name.clone(), 5, data);
            message.add_answers(records(answers).map(record));
            message.add_authorities(records(authorities).map(record));
            message.add_additionals(records(additionals).map(record));
            message
        };
        let message = |answers, additionals| with_authorities(answers, 0, additionals);
        let sent = |message: &Message| {
            let bytes = encode(message, PLAIN_PAYLOAD);
            assert!(bytes.len() <= usize::from(PLAIN_PAYLOAD));
            let sent = Message::from_vec(&bytes).unwrap();
            assert_eq!(sent.queries, message.queries);
            (
                sent.answers.len(),
                sent.additionals.len(),
                sent.metadata.truncation,
            )
        };
        assert_eq!(sent(&message(10, 10)), (10, 10, false));
        assert_eq!(
            sent(&message(20, 20)),
            (20, 0, false),
            "nothing asked for is missing"
        );
        // Each takes 16 bytes, after a header of 12 and a question of 34.
        assert_eq!(sent(&message(200, 0)), (29, 0, true));
        assert_eq!(
            sent(&with_authorities(0, 40, 0)),
            (0, 0, true),
            "why there is none"
        );
        let mut proven = with_authorities(1, 40, 0);
        assert_eq!(sent(&proven), (1, 0, false));
        let mut edns = Edns::new();
        edns.set_dnssec_ok(true);
        proven.set_edns(edns);
        assert_eq!(sent(&proven), (1, 0, true));
    }
}
