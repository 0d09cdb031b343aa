//! The operations that `skiff upgrade` sends to a daemon. The two ends are of different releases, so fields
//! may only be added, and need defaults. Every operation can be repeated, and its answer is a [`Status`].

use std::{fmt, str::FromStr, time::Duration};

use anyhow::{Context as _, Error, Result};
use serde::{Deserialize, Serialize};

/// The limit on the size of a binary.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;
/// Every binary that takes part in upgrades contains this text, because it searches for it. A laptop cannot
/// run the binary of another architecture to find out.
pub const MARK: &str = "This binary of skiff takes part in upgrades";
/// The time after the last `Hold` or `Write` at which a daemon forgets an upgrade.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Status,
    /// Keeps a package's script from restarting the daemon.
    Hold,
    /// Stores the body as a part of the new binary.
    Write {
        offset: u64,
    },
    /// The body is a [`Restart`].
    Restart,
}

/// Writes the last segment of the operation's path.
impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status => out.write_str("status"),
            Self::Hold => out.write_str("hold"),
            Self::Write { offset } => write!(out, "write-{offset}"),
            Self::Restart => out.write_str("restart"),
        }
    }
}

impl FromStr for Operation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Ok(match text {
            "status" => Self::Status,
            "hold" => Self::Hold,
            "restart" => Self::Restart,
            _ => {
                let offset = text.strip_prefix("write-").and_then(|offset| offset.parse().ok());
                Self::Write {
                    offset: offset.with_context(|| format!("this release has no operation {text:?}"))?,
                }
            }
        })
    }
}

/// The request to restart with a binary, which has been written or is the program already.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Restart {
    pub digest: String,
    pub size: u64,
    /// Whether the user has agreed to an interruption of the quorum.
    pub may_lose_quorum: bool,
}

/// A daemon's account of itself. A node chooses these texts, so they are not safe to print.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    pub version: String,
    /// `x86_64` or `aarch64`.
    pub architecture: String,
    /// The path of the program.
    pub program: String,
    /// The digest of the binary that runs.
    pub running: String,
    /// The digest of the program; `None` if the file is missing.
    pub installed: Option<String>,
    /// The clause that says why the daemon accepts no binary; `None` if it does.
    pub obstacle: Option<String>,
    pub can_restart: bool,
    /// A number that changes with each start.
    pub instance: u32,
    /// Whether the daemon serves. An agent has then taken over from its predecessor.
    pub is_ready: bool,
    pub is_restarting: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A daemon of this release gets these from every later one.
    #[test]
    fn the_operations_and_their_bodies_do_not_change() {
        for (operation, text) in [
            (Operation::Status, "status"),
            (Operation::Hold, "hold"),
            (Operation::Write { offset: 7 }, "write-7"),
            (Operation::Restart, "restart"),
        ] {
            assert_eq!(operation.to_string(), text);
            assert_eq!(text.parse::<Operation>().unwrap(), operation);
        }
        assert!("write--1".parse::<Operation>().is_err());
        let restart = json!({"digest": "ab", "size": 1, "mayLoseQuorum": false, "later": 1});
        assert_eq!(serde_json::from_value::<Restart>(restart).unwrap().digest, "ab");
        let status = json!({"version": "0.6.0", "architecture": "x86_64", "program": "/usr/bin/skiff", "running": "ab",
            "installed": "cd", "obstacle": null, "canRestart": true, "instance": 1, "isReady": true, "isRestarting": false});
        assert!(serde_json::from_value::<Status>(status).unwrap().is_ready);
    }
}
