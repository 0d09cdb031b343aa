//! The resolver file that a node's pods and its cluster DNS start from. Source: the kubelet's
//! `pkg/kubelet/network/dns/dns.go`.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

/// The value of `--resolv-conf`. The agent's own lookups, such as those of registries, always use the host's
/// file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolvConf {
    /// The host's `/etc/resolv.conf`.
    #[default]
    Host,
    /// Another file.
    File(PathBuf),
    /// No file, so pods inherit neither name servers nor search domains.
    Disabled,
}

/// The error for a given file that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("read {path:?}, the file of --resolv-conf")]
pub struct ResolvConfError {
    path: PathBuf,
    source: io::Error,
}

impl ResolvConf {
    /// Returns the choice that a value of the flag makes.
    pub fn new(flag: Option<&Path>) -> Self {
        match flag {
            None => Self::Host,
            Some(path) if path.as_os_str().is_empty() => Self::Disabled,
            Some(path) => Self::File(path.to_owned()),
        }
    }

    /// Returns the file to read, which is an empty one for [`Self::Disabled`].
    pub fn path(&self) -> &Path {
        match self {
            Self::Host => Path::new("/etc/resolv.conf"),
            Self::File(path) => path,
            Self::Disabled => Path::new("/dev/null"),
        }
    }

    /// Returns the text of the file, in which glibc allows any encoding; `None` for [`Self::Disabled`].
    ///
    /// # Errors
    /// A given file cannot be read. The host's file then counts as empty, as it does for the host's programs.
    pub fn read(&self) -> Result<Option<String>, ResolvConfError> {
        let bytes = match self {
            Self::Host => fs::read(self.path()).unwrap_or_default(),
            Self::File(path) => fs::read(path).map_err(|source| ResolvConfError {
                path: path.clone(),
                source,
            })?,
            Self::Disabled => return Ok(None),
        };
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Returns the name servers that the file lists now, or 127.0.0.1 if it lists none.
    pub fn name_servers(&self) -> Vec<SocketAddr> {
        skiff_netns_proxy::dns::name_servers(self.path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_file_must_be_readable_and_the_empty_value_names_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resolv.conf");
        let given = ResolvConf::new(Some(&path));
        assert!(given.read().is_err());
        fs::write(&path, b"# caf\xe9\nnameserver 192.0.2.53\n").unwrap();
        assert!(given.read().unwrap().unwrap().ends_with("192.0.2.53\n"));
        assert_eq!(given.name_servers(), [([192, 0, 2, 53], 53).into()]);

        let disabled = ResolvConf::new(Some(Path::new("")));
        assert_eq!(disabled.read().unwrap(), None);
        assert_eq!(disabled.name_servers(), [([127, 0, 0, 1], 53).into()]);
    }
}
