//! `rules.json`: the network policy rules in force, kept for the next agent.
//!
//! Version 1 is an object whose keys are pod addresses. It has no `version` key, which later versions must
//! have.

use std::{
    fs,
    io::{self, BufWriter, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use skiff_support::versioned::Format;
use skiff_support::{AtomicFile, absence::if_present};
use tracing::error;

use crate::policy::{PodRules, Rules, map_shared};

/// The file's name in the network's directory.
pub(crate) const NAME: &str = "rules.json";
/// The name that an unreadable file is moved to.
pub(crate) const UNREADABLE: &str = "rules.json.unreadable";

const FORMAT: Format = Format {
    version: 1,
    remedy: "the agent replaces it",
};

/// The file of one network.
pub(crate) struct RulesFile {
    path: PathBuf,
    is_unreadable: AtomicBool,
}

impl RulesFile {
    /// Reads the last agent's rules. If the file is corrupt or of a newer version, returns rules that deny
    /// everything to and from `pods`. The file stays in place until it is saved, so that an agent which
    /// restarts meanwhile fails closed too.
    pub fn load(dir: &Path, pods: impl Iterator<Item = IpAddr>) -> (Self, Rules) {
        let path = dir.join(NAME);
        let read = FORMAT.read(&path);
        let is_unreadable = AtomicBool::new(read.is_err());
        let rules = read.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            let error = skiff_support::chain(&error);
            error!(
                "{error}; new connections to and from this node's pods are denied until the network policies are loaded: make \
                 sure that the API server is reachable. The file is then moved to {UNREADABLE}"
            );
            let isolated = PodRules {
                ingress: Some(Vec::new()),
                egress: Some(Vec::new()),
            };
            pods.map(|pod| (pod, isolated.clone().into())).collect()
        });
        (Self { path, is_unreadable }, rules)
    }

    /// Replaces the file atomically. Not synced to disk: after a reboot there are no pods that rules could be
    /// for.
    pub fn save(&self, rules: &Rules) -> io::Result<()> {
        AtomicFile::new(&self.path).unsynced().write_with(|file| {
            write(rules, BufWriter::new(file))?;
            // The unreadable file is moved only after the write, so that after a failed write it still makes
            // the next agent fail closed.
            if self.is_unreadable.load(Relaxed) {
                if_present(fs::rename(&self.path, self.path.with_file_name(UNREADABLE)))?;
                self.is_unreadable.store(false, Relaxed);
            }
            Ok(())
        })
    }
}

/// Writes the rules as JSON, and encodes those that pods share only once.
fn write(rules: &Rules, mut out: impl Write) -> io::Result<()> {
    let encoded = map_shared(rules, |pod| {
        serde_json::to_vec(pod).map(Arc::new).map_err(Arc::new)
    });
    out.write_all(b"{")?;
    for (index, (address, json)) in encoded.into_iter().enumerate() {
        let comma = if index == 0 { "" } else { "," };
        write!(out, "{comma}\"{address}\":")?;
        out.write_all(&json.map_err(io::Error::other)?)?;
    }
    out.write_all(b"}")?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Flow, allows};

    const GOLDEN: &str = include_str!("../tests/golden/v1/rules.json");

    fn allowed(rules: &Rules, from: &str, to: &str, port: u16) -> bool {
        let flow = Flow {
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            protocol: libc::IPPROTO_TCP as u8,
            port,
        };
        allows(rules, flow)
    }

    #[test]
    fn rules_of_0_1_0_are_read_and_written_back_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(NAME), GOLDEN).unwrap();
        let (file, rules) = RulesFile::load(dir.path(), std::iter::empty());
        assert!(allowed(&rules, "10.42.0.2", "10.42.1.2", 9010));
        assert!(!allowed(&rules, "fd00:42::2", "fd00:42:0:1::2", 9011));
        assert!(allowed(&rules, "10.42.1.2", "192.0.2.127", 80));
        assert!(!allowed(&rules, "10.42.1.2", "192.0.2.128", 80));
        file.save(&rules).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(NAME)).unwrap(), GOLDEN);
    }

    #[test]
    fn a_corrupt_or_newer_file_isolates_every_pod_and_is_kept() {
        let unknown_field = r#"{"10.42.1.2":{"ingress":null,"egress":null,"deny":[]}}"#;
        for text in ["", "{", "[]", r#"{"version":2}"#, unknown_field] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(NAME), text).unwrap();
            let load = || RulesFile::load(dir.path(), ["10.42.1.2".parse().unwrap()].into_iter());
            for (_, rules) in [load(), load()] {
                assert!(!allowed(&rules, "10.42.0.2", "10.42.1.2", 80), "{text}");
                assert!(!allowed(&rules, "10.42.1.2", "192.0.2.1", 80), "{text}");
            }
            let (file, _) = load();
            for _ in 0..2 {
                file.save(&Rules::new()).unwrap();
            }
            assert_eq!(fs::read_to_string(dir.path().join(UNREADABLE)).unwrap(), text);
            assert!(load().1.is_empty());
        }
    }
}
