//! The faults of a custom configuration.

/// A fault, with the key and line at which it was found.
#[derive(Debug, thiserror::Error)]
#[error("{key}, line {line}: {fault}")]
pub struct Error {
    /// The key of the ConfigMap.
    pub key: String,
    /// The line, from 1.
    pub line: usize,
    /// The fault.
    pub fault: Fault,
}

/// The reason why a line is refused or ignored.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Fault {
    #[error("unmatched {0:?}; braces and quoted words need spaces around them")]
    Unmatched(char),
    #[error("expected {what}, found {found:?}")]
    Expected { what: &'static str, found: String },
    #[error("more than {0} {1}")]
    TooMany(usize, &'static str),
    #[error("the zone {0:?} has a block already")]
    Duplicate(String),
    #[error("{0:?} is not supported")]
    Unsupported(String),
    #[error("the file {0:?} is not a key of this ConfigMap")]
    NoFile(String),
    #[error("the key ends in neither .server nor .override")]
    UnusedKey,
    #[error("{0} is the cluster DNS itself")]
    Loop(std::net::SocketAddr),
    #[error("names in the cluster domain are never forwarded")]
    ClusterDomain,
    #[error("without `forward`, other names still go to the node's name servers")]
    NoForward,
}

pub(super) fn expected(what: &'static str, found: &str) -> Fault {
    Fault::Expected {
        what,
        found: found.to_owned(),
    }
}
