//! The tunnel's key and port, which persist for the lifetime of the node.

use std::{io, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use skiff_support::AtomicFile;
use skiff_support::versioned::Format;

/// The conventional WireGuard port. It is tried first, so that firewall rules can name it.
const DEFAULT_PORT: u16 = 51820;

/// The format of the file. A file of 0.1.0 has no version.
const FORMAT: Format = Format {
    version: 1,
    remedy: "restore it, or delete it to have a new tunnel key generated",
};

#[derive(Debug, Serialize, Deserialize)]
struct KeyFile {
    version: Option<u32>,
    private_key: String,
    port: u16,
}

/// This node's tunnel identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The private key.
    pub secret: [u8; 32],
    /// Port of the tunnel (UDP) and of the relay (TCP).
    pub port: u16,
}

impl Key {
    /// Reads the key from `file`, or generates one and saves it with mode 0600. A corrupt or newer file is an
    /// error.
    pub fn load_or_generate(file: &Path) -> io::Result<Self> {
        let refuse = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);
        let saved = FORMAT
            .read::<KeyFile>(file)
            .map_err(|error| refuse(FORMAT.explain(&error)))?;
        if let Some(saved) = saved {
            let secret = parse(&saved.private_key)
                .ok_or_else(|| refuse(format!("{file:?} holds no valid private key; {}", FORMAT.remedy)))?;
            return Ok(Self {
                secret,
                port: saved.port,
            });
        }
        let generated = Self {
            secret: rand::random(),
            port: DEFAULT_PORT,
        };
        generated.save(file)?;
        Ok(generated)
    }

    /// Returns the port in `file`, or the one that a new key gets.
    pub fn port_in(file: &Path) -> u16 {
        // `load_or_generate` reports a file that cannot be read, and the tunnel then stays closed.
        let saved = FORMAT.read::<KeyFile>(file).ok().flatten();
        saved.map_or(DEFAULT_PORT, |saved| saved.port)
    }

    /// Replaces `file` atomically.
    pub fn save(&self, file: &Path) -> io::Result<()> {
        let saved = KeyFile {
            version: Some(FORMAT.version),
            private_key: BASE64_STANDARD.encode(self.secret),
            port: self.port,
        };
        AtomicFile::new(file).private().write(serde_json::to_vec(&saved)?)
    }

    /// Returns the public key in base64, as annotations hold it.
    pub fn public_text(&self) -> String {
        BASE64_STANDARD.encode(skiff_pod_network::public_key(self.secret))
    }
}

/// Decodes a key from base64.
pub(super) fn parse(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn a_key_is_made_once_and_nobody_else_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tunnel.json");
        let generated = Key::load_or_generate(&file).unwrap();
        assert_eq!(Key::load_or_generate(&file).unwrap(), generated);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            parse(&generated.public_text()),
            Some(skiff_pod_network::public_key(generated.secret))
        );
        assert_eq!(parse("short"), None);
    }

    #[test]
    fn a_key_of_0_1_0_is_read_and_saved_with_the_same_fields() {
        const GOLDEN: &str = include_str!("../../../tests/golden/v1/tunnel.json");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tunnel.json");
        fs::write(&file, GOLDEN).unwrap();
        let key = Key::load_or_generate(&file).unwrap();
        assert!(include_str!("../../../tests/golden/v1/node.json").contains(&key.public_text()));
        key.save(&file).unwrap();
        let mut expected: serde_json::Value = serde_json::from_str(GOLDEN).unwrap();
        expected["version"] = 1.into();
        let saved: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        assert_eq!(saved, expected);
    }

    #[test]
    fn a_corrupt_or_newer_file_is_refused_by_name_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tunnel.json");
        for (text, problem) in [
            ("{", "is corrupt"),
            (r#"{"private_key":"AAAA","port":1}"#, "no valid private key"),
            (r#"{"version":2}"#, "format version 2"),
        ] {
            fs::write(&file, text).unwrap();
            let error = Key::load_or_generate(&file).unwrap_err().to_string();
            assert!(
                ["tunnel.json", problem, "delete it"]
                    .iter()
                    .all(|part| error.contains(part)),
                "{error}"
            );
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }
}
