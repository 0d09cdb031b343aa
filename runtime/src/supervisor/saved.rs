//! Reads a supervisor's `state.json`.

use std::{fs, io, path::Path};

use serde::Deserialize;

use super::{
    pod::is_listening,
    protocol::{self, STATE},
};
use crate::{error::Context, state::PodState};

/// The state file of a pod's run directory.
#[derive(Debug)]
pub(super) enum StateFile {
    Absent,
    /// Not JSON, and no supervisor is running. The file is not synced, so a power loss can leave it like
    /// this; the processes and cgroups that it named ended with the machine.
    Torn,
    State(Box<PodState>),
}

/// The fields that every version of the file has.
#[derive(Deserialize)]
struct Header {
    version: u32,
    #[serde(default = "protocol::first_version")]
    protocol: u32,
}

/// Reads the file in `dir`.
///
/// # Errors
/// As [`check`].
pub(super) fn read(dir: &Path) -> io::Result<StateFile> {
    let path = dir.join(STATE);
    let bytes = match fs::read(&path) {
        Err(e) if skiff_support::absence::is_absent(&e) => {
            return Ok(StateFile::Absent);
        }
        read => read.context(|| format!("read {path:?}"))?,
    };
    let corrupt = |error: serde_json::Error| {
        let text = format!(
            "{path:?} is corrupt ({error}); run {} to stop this node's pods",
            skiff_support::remedy!("down")
        );
        io::Error::new(io::ErrorKind::InvalidData, text)
    };
    let header: Header = match serde_json::from_slice(&bytes) {
        Err(error) if !error.is_data() && !is_listening(dir) => return Ok(StateFile::Torn),
        parsed => parsed.map_err(corrupt)?,
    };
    if header.version != PodState::VERSION {
        let text = format!(
            "{path:?} has format version {}, but this skiff reads only version {}; {}",
            header.version,
            PodState::VERSION,
            protocol::use_newer()
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, text));
    }
    protocol::accept(header.protocol, &path)?;
    serde_json::from_slice(&bytes)
        .map(StateFile::State)
        .map_err(corrupt)
}

/// Checks that this version can take over the pod with this run directory, without changing anything or
/// waiting for its supervisor. A missing state file passes, and so does one torn by a power loss.
///
/// # Errors
/// `Unsupported` for a newer file format or supervisor protocol, `InvalidData` for a corrupt file. The
/// message names the file and the remedy.
pub fn check(dir: &Path) -> io::Result<()> {
    read(dir).map(drop)
}
