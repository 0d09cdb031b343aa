//! This member's identity: `member.json` in the data directory, with the last known addresses of the others.

use std::path::Path;

use serde::{Deserialize, Serialize};
use skiff_support::versioned::{Format, FormatError};

use super::record::Record;
use crate::pki::{self, PkiError};

/// The id of the first member of a cluster.
pub const FIRST: u64 = 1;
const FILE: &str = "member.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "restore it from a backup, or join this server again after the command `server reset`. If the other servers are on other \
             machines, run `server remove` on one of them first",
};

/// This member, and the members that it knew when the file was last saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// This member's id in the group.
    pub id: u64,
    /// Whether the member joined an existing group; the first member created the group.
    pub joined: bool,
    /// Whether the member's store has ever existed. If so, a missing store is not recreated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stored: bool,
    /// Whether `skiff server --recover` was run and the cluster's records do not show it yet: if the group is
    /// this member alone, the others were dropped. The flag is saved before they are dropped, so that it
    /// survives a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovered: bool,
    /// All members, so that a starting member finds the others before there is a leader to ask.
    pub members: Vec<Record>,
}

impl Identity {
    /// Returns the identity of the member that creates a cluster.
    pub fn first() -> Self {
        Self {
            id: FIRST,
            joined: false,
            stored: false,
            recovered: false,
            members: Vec::new(),
        }
    }

    /// Returns this identity without the other members, marked as recovered.
    pub fn alone(self) -> Self {
        Self {
            recovered: true,
            members: Vec::new(),
            ..self
        }
    }

    /// Loads the identity from `data`; `None` before the first start.
    ///
    /// # Errors
    /// The file cannot be read, or is not in our format.
    pub fn load(data: &Path) -> Result<Option<Self>, FormatError> {
        FORMAT.read(&data.join(FILE))
    }

    /// Saves the identity in `data`.
    ///
    /// # Errors
    /// `File`.
    pub fn save(&self, data: &Path) -> Result<(), PkiError> {
        pki::write_private(&data.join(FILE), &FORMAT.encode(self))
    }
}
