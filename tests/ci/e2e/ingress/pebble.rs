//! The test CA of `examples/front-door`, on the bridge of a [`Lan`].

use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

use anyhow::Result;
use skiff_tests::{Background, Host, Lan, eventually, need};

pub const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/front-door");

pub struct Pebble {
    pub process: Background,
    /// The flags with which a server uses this CA.
    pub options: Vec<String>,
    /// The file with the root of the certificates that this CA issues.
    pub root: String,
    /// The CA's files. They are not below a host's directory, because a server whose flags name that would
    /// count as the host's process.
    _files: tempfile::TempDir,
}

impl Pebble {
    /// Starts a CA that validates all hosts at `node`. `settings` are further members of its JSON
    /// configuration.
    pub fn start(lan: &Lan, node: &Host, settings: &str) -> Result<Self> {
        need("pebble")?;
        let files = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o755))
            .tempdir()?;
        let dir = files.path().display().to_string();
        let address = Lan::GATEWAY.to_string();
        let mut command = lan.switch().command(&format!("{EXAMPLE}/pebble.sh"));
        let mut process =
            Background::start(command.args([&dir, &address, &node.address().to_string(), settings]))?;
        process.line(|line| line.contains("ACME directory available"))?;
        let root = format!("{dir}/root.pem");
        let fetch =
            format!("-fsS --noproxy * --cacert {dir}/server.pem -o {root} https://{address}:15000/roots/0");
        eventually("pebble's root", || node.run("curl", fetch.as_str())?.succeeds())?;
        let options = vec![
            format!("--acme-directory=https://{address}:14000/dir"),
            format!("--acme-ca-file={dir}/server.pem"),
        ];
        Ok(Self {
            process,
            options,
            root,
            _files: files,
        })
    }
}
