//! Versions of the relay protocol, negotiated by ALPN. Release 0.1.0 sends no ALPN and speaks version 1.

use std::io;

use rustls::AlertDescription;

use super::{Connection, wire::Wire};

/// A version of the frames in `wire`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    /// Streams to pods.
    V1,
    /// Adds pre-dials for a node's host listeners.
    V2,
    /// Has the same frames, and shows that the node relays datagrams.
    V3,
    /// Allows data frames of over 64 KiB.
    V4,
}

/// The supported versions, preferred first.
const SUPPORTED: [(Version, &str); 4] = [
    (Version::V4, "skiff-relay/4"),
    (Version::V3, "skiff-relay/3"),
    (Version::V2, "skiff-relay/2"),
    (Version::V1, "skiff-relay/1"),
];

impl Version {
    /// Returns the ALPN protocol names to offer and accept.
    pub fn protocols() -> Vec<Vec<u8>> {
        SUPPORTED.map(|(_, name)| name.into()).into()
    }

    /// Returns the version that both ends speak. rustls rejects a protocol that was not offered.
    pub fn of(connection: &Connection) -> Self {
        let protocol = connection.get_ref().1.alpn_protocol();
        let known = SUPPORTED
            .iter()
            .find(|(_, name)| Some(name.as_bytes()) == protocol);
        known.map_or(Self::V1, |(version, _)| *version)
    }
}

impl Wire for Connection {
    fn has_long_frames(&self) -> bool {
        Version::of(self) >= Version::V4
    }
}

/// The other agent supports none of this agent's versions.
#[derive(Debug, thiserror::Error)]
#[error(
    "no common relay protocol version (this agent speaks {}); upgrade the node that runs the older skiff",
    SUPPORTED.map(|(_, name)| name).join(", ")
)]
struct NoCommonVersion;

/// Turns a TLS handshake that failed over ALPN, on either side, into an `Unsupported` error that names the
/// remedy.
pub(super) fn explain(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(
            rustls::Error::NoApplicationProtocol
            | rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol),
        ) => io::Error::new(io::ErrorKind::Unsupported, NoCommonVersion),
        _ => error,
    }
}
