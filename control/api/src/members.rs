//! What members of the control plane say to each other through the API port, and what an administrator asks about
//! them: `/skiff/v1/raft`, `/skiff/v1/members`. Who may is decided here; what it means, by [`Members`].

use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use serde_json::Value;
use skiff_auth::User;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::status::Status;

/// An open connection, whatever it runs over.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A stream between members, or to a node.
pub type BoxStream = Box<dyn Duplex>;

/// The header by which a member says where it is reached now.
pub const ADDRESS_HEADER: &str = "skiff-address";
/// The header in which a member publishes its release and the newest log format that it supports.
pub const VERSION_HEADER: &str = "skiff-version";

/// The headers with which a member opens a stream.
#[derive(Clone, Debug, Default)]
pub struct Announcement {
    /// [`ADDRESS_HEADER`].
    pub address: Option<String>,
    /// [`VERSION_HEADER`]; release 0.1.0 sends none.
    pub version: Option<String>,
}

/// What a member opens a stream for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// Raft messages.
    Raft,
    /// One snapshot.
    Snapshot,
}

impl StreamKind {
    /// The path it is asked for at.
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

/// Where a member asks another one for a stream to a node that is connected there.
pub const NODE_PATH: &str = "/skiff/v1/members/nodes/";
/// The protocol of such a stream: bytes, as if the node were connected to the one who asks.
pub const NODE_PROTOCOL: &str = "skiff-node/1";
/// A server that wants to become a member, with its token in the body.
pub const JOIN_PATH: &str = "/skiff/v1/members/join";
/// Everything else about members is below.
pub const MEMBERS_PATH: &str = "/skiff/v1/members";

/// Who asks about members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// Somebody without an identity: only a token can help.
    Anyone,
    /// An administrator.
    Administrator,
    /// Another member.
    Member(u64),
}

/// What a connection's certificate is known by; empty without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Hex SHA-256 of its key.
    pub key: String,
    /// What names the key that signed it; empty if it does not say so.
    pub issuer: String,
}

/// The other members, as the API server needs them.
#[async_trait]
pub trait Members: Send + Sync + 'static {
    /// The id of a member, when a connection's certificate is that of one: name and key must be the known ones.
    fn member_of(&self, user: &User, key: &str) -> Option<u64>;

    /// Why a certificate that was taken when its connection began is not taken any more, if so.
    fn refused(&self, certificate: &Certificate) -> Option<String>;

    /// Changes whenever a certificate may be refused from now on.
    fn revocations(&self) -> tokio::sync::watch::Receiver<u64>;

    /// Takes over a stream that a member has opened.
    fn accept(&self, member: u64, kind: StreamKind, announced: &Announcement, stream: BoxStream);

    /// Answers a request below [`MEMBERS_PATH`] in JSON.
    async fn answer(&self, asker: Asker, method: &Method, path: &str, body: Bytes) -> Result<Value, Status>;

    /// A stream to a node that is connected to another member.
    async fn open(&self, node: &str) -> Option<BoxStream>;
}
