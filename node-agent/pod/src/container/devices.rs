//! The devices of privileged containers: all of the host's, as with other engines.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::Path,
};

use serde_json::{Value, json};

/// The runtime gives every container these entries of `/dev`, or private replacements.
const RUNTIME_DEVICES: &[&str] = &[
    "console", "fd", "full", "mqueue", "null", "ptmx", "pts", "random", "shm", "tty", "urandom", "zero",
];

/// OCI `linux.devices` for the nodes below `/dev` of the host.
pub(super) fn of_host() -> Vec<Value> {
    let mut found = Vec::new();
    collect(Path::new("/dev"), &mut found);
    found
}

fn collect(dir: &Path, found: &mut Vec<Value>) {
    // Device nodes can disappear or be inaccessible; skip those and list the rest.
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let is_own = dir == Path::new("/dev") && RUNTIME_DEVICES.iter().any(|own| entry.file_name() == *own);
        let (false, Ok(meta)) = (is_own, entry.metadata()) else {
            continue;
        };
        let kind = match meta.file_type() {
            kind if kind.is_dir() => {
                collect(&entry.path(), found);
                continue;
            }
            kind if kind.is_char_device() => "c",
            kind if kind.is_block_device() => "b",
            _ => continue,
        };
        found.push(json!({
            "path": entry.path(), "type": kind, "fileMode": meta.mode() & 0o7777, "uid": meta.uid(), "gid": meta.gid(),
            "major": libc::major(meta.rdev()), "minor": libc::minor(meta.rdev()),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_found_in_folders_too_and_nothing_else() {
        let found = of_host();
        assert!(
            found
                .iter()
                .all(|device| device["path"] != "/dev/null" && device["major"].is_number())
        );
        let tun = Path::new("/dev/net/tun");
        assert_eq!(
            tun.exists(),
            found.iter().any(|device| device["path"] == "/dev/net/tun")
        );
    }
}
