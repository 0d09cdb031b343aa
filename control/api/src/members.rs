//! The protocol between control plane members on the API port, and the administrator's requests about them:
//! `/skiff/v1/raft`, `/skiff/v1/members`. This crate authorizes the requests, and [`Members`] implements
//! them.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Method;
use serde_json::Value;
use skiff_auth::{User, authn::NodeCertificate};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::status::Status;

/// An open connection over any transport.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A stream between members, or to a node.
pub type BoxStream = Box<dyn Duplex>;

/// The header in which a member publishes its current address.
pub const ADDRESS_HEADER: &str = "skiff-address";
/// The header in which a member publishes its release and the newest log format that it supports.
pub const VERSION_HEADER: &str = "skiff-version";

/// The headers with which a member opens a stream.
#[derive(Clone, Debug, Default)]
pub struct Announcement {
    /// [`ADDRESS_HEADER`].
    pub address: Option<String>,
    /// [`VERSION_HEADER`].
    pub version: String,
}

/// The purpose of a stream that a member opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Raft messages.
    Raft,
    /// One snapshot.
    Snapshot,
}

impl StreamKind {
    /// Returns the request path of this kind of stream.
    pub fn path(self) -> &'static str {
        match self {
            Self::Raft => "/skiff/v1/raft",
            Self::Snapshot => "/skiff/v1/raft/snapshot",
        }
    }

    /// The protocol's name in `Upgrade`.
    pub fn protocol(self) -> &'static str {
        match self {
            Self::Raft => "skiff-raft/1",
            Self::Snapshot => "skiff-snapshot/1",
        }
    }
}

/// The path at which a member requests a stream to a node that is connected to another member.
pub const NODE_PATH: &str = "/skiff/v1/members/nodes/";
/// The protocol of a stream at [`NODE_PATH`]: raw bytes, as if the node were connected to the requesting
/// member.
pub const NODE_PROTOCOL: &str = "skiff-node/1";
/// The path at which a member with a full disk opens a connection for a client. The query has the client's IP
/// `address` and, if it has one, its verified `certificate` in hex.
pub const CLIENT_PATH: &str = "/skiff/v1/raft/client";
/// The protocol of a stream at [`CLIENT_PATH`]: HTTP, as if the client had connected itself.
pub const CLIENT_PROTOCOL: &str = "skiff-client/1";
/// The prefix of the paths at which a member passes on an administrator's operation of an upgrade.
pub const UPGRADE_PATH: &str = "/skiff/v1/raft/upgrade/";
/// The path at which a server joins as a member, with its token in the body.
pub const JOIN_PATH: &str = "/skiff/v1/members/join";
/// The prefix of all other paths about members.
pub const MEMBERS_PATH: &str = "/skiff/v1/members";

/// The prefix of the store keys that hold the leases of the API's virtual IPs; the address follows.
pub const VIRTUAL_IP_PREFIX: &str = "/skiff-virtual-ips/";

/// The identifiers of a connection's certificate; empty without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Hex SHA-256 of its key.
    pub key: String,
    /// The identifier of the key that signed the certificate; empty if the certificate has none.
    pub issuer: String,
    /// The details of a node's certificate; `None` for any other.
    pub node: Option<Arc<NodeCertificate>>,
    /// Whether the certificate had expired at the handshake. It then serves only to renew itself.
    pub is_expired: bool,
}

/// The reason of the 401 for a key that has lost its node name for good. On this answer, and no other, an
/// agent stops its pods.
pub const NODE_DISPLACED: &str = "NodeDisplaced";

/// Returns the refusal of a join under the name of an existing Node.
pub fn name_is_taken(node: &str) -> Status {
    Status::bad_request(format!(
        "the name {node} is taken by a node with another key: choose another one with --node-name, or, if \
         that node is permanently gone, delete it first (kubectl delete node {node})"
    ))
}

/// Waits until a certificate that was accepted is refused, or its node name has gone to another key.
pub(crate) async fn revoked(members: &dyn Members, certificate: &Certificate) {
    let mut revocations = members.revocations();
    while members.refused(certificate).is_none() && !members.is_superseded(certificate) {
        if revocations.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// An extension of a node's upgrade request. The upgraded stream outlives its connection, so it must end
/// itself.
#[derive(Clone)]
pub(crate) struct Revocation(pub(crate) Arc<dyn Members>, pub(crate) Certificate);

impl Revocation {
    /// Waits as [`revoked`] does, or forever if the request had no `Revocation`.
    pub(crate) async fn wait(revocation: Option<Self>) {
        match revocation {
            Some(Self(members, certificate)) => revoked(&*members, &certificate).await,
            None => std::future::pending().await,
        }
    }
}

/// The other members, as the API server needs them.
pub trait Members: Send + Sync + 'static {
    /// Returns the member ID of a connection's certificate. Both name and key must match the member's.
    fn member_of(&self, user: &User, key: &str) -> Option<u64>;

    /// Returns why a certificate that was accepted at the handshake has since been refused, if it has.
    fn refused(&self, certificate: &Certificate) -> Option<Status>;

    /// Checks that a node's key holds its name, and registers the key if it is entitled to the name.
    /// `is_connected` tells whether the name has a tunnel, and is awaited only if two keys claim it.
    /// Certificates that are not a node's pass.
    ///
    /// # Errors
    /// 401, with the reason [`NODE_DISPLACED`] if the refusal is final; 503 if the decision needs a quorum.
    fn admit_node<'a>(
        &'a self,
        certificate: &'a Certificate,
        is_connected: BoxFuture<'a, bool>,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Checks that the key of an expired certificate still holds its node name. Writes nothing.
    ///
    /// # Errors
    /// The errors of [`Self::admit_node`]. This check always needs a quorum.
    fn may_renew<'a>(&'a self, certificate: &'a Certificate) -> BoxFuture<'a, Result<(), Status>>;

    /// Whether the name of a node's certificate has gone to another key since it was admitted.
    fn is_superseded(&self, certificate: &Certificate) -> bool;

    /// Gives a node name to the key of a machine that has shown a join token.
    ///
    /// # Errors
    /// Fails if the Node exists with another key, or this key was displaced or revoked.
    fn register_node<'a>(&'a self, node: &'a str, key: &'a str) -> BoxFuture<'a, Result<(), Status>>;

    /// Returns a counter that changes whenever a certificate may have been revoked.
    fn revocations(&self) -> tokio::sync::watch::Receiver<u64>;

    /// Returns the runtime that serves the connections of members.
    fn runtime(&self) -> &tokio::runtime::Handle;

    /// Takes over a stream that a member has opened.
    fn accept(&self, member: u64, kind: StreamKind, announced: &Announcement, stream: BoxStream);

    /// Answers a request below [`MEMBERS_PATH`] in JSON.
    fn answer<'a>(
        &'a self,
        method: &'a Method,
        path: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<Value, Status>>;

    /// Returns this member's ID.
    fn id(&self) -> u64;

    /// Posts a request to another member, and returns its answer.
    ///
    /// # Errors
    /// The code and the message of the member's refusal, or 503.
    fn post<'a>(&'a self, member: u64, path: &'a str, body: Bytes) -> BoxFuture<'a, Result<Value, Status>>;

    /// A stream to a node that is connected to another member.
    fn open<'a>(&'a self, node: &'a str) -> BoxFuture<'a, Option<BoxStream>>;

    /// Opens [`CLIENT_PATH`] with this query on the leader; `None` unless another member leads and accepts
    /// it.
    fn open_leader<'a>(&'a self, query: &'a str) -> BoxFuture<'a, Option<BoxStream>>;
}
