//! Reads keys without changing their directory, in which [`Pki::open`](super::Pki::open) would create the
//! missing ones.

use std::{io::ErrorKind, path::Path};

use skiff_api::FORMER_SECRETS_KEYS;

use super::{PkiError, files, keyring, keys::SECRETS_KEY};

/// The trusted CAs of a server or a kubeconfig.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authorities {
    /// The generation and the pin of each CA, the newest first. There is at least one.
    cas: Vec<(u64, String)>,
}

impl Authorities {
    /// Parses certificates in PEM. Returns `None` if there is none, or one is invalid.
    pub fn parse(bundle: &str) -> Option<Self> {
        let cas = keyring::parse(bundle).ok()?.into_iter();
        let mut cas = Vec::from_iter(cas.map(|ca| (ca.generation, ca.pin)));
        cas.sort_by(|one, other| other.cmp(one));
        Some(Self { cas })
    }

    /// Reads the CAs of a directory of keys. Returns `None` if the directory has neither a CA nor its key.
    ///
    /// # Errors
    /// `File`, if the certificates are missing, unreadable or invalid.
    pub fn read(dir: &Path) -> Result<Option<Self>, PkiError> {
        let path = dir.join(keyring::CA);
        let kind = match files::read(&path)?.map(|bundle| Self::parse(&bundle)) {
            Some(Some(found)) => return Ok(Some(found)),
            Some(None) => ErrorKind::InvalidData,
            None => match dir.join(keyring::CA_KEY).try_exists() {
                Ok(false) => return Ok(None),
                // A key that cannot be inspected may exist.
                Ok(true) | Err(_) => ErrorKind::NotFound,
            },
        };
        Err(files::failed("read", &path)(kind.into()))
    }

    /// Returns the generation of the newest CA, which each rotation raises by one.
    pub fn generation(&self) -> u64 {
        self.cas[0].0
    }

    /// Whether no earlier CA is trusted beside the newest.
    pub fn is_settled(&self) -> bool {
        self.cas.len() == 1
    }

    /// Returns the pin of the CA of a generation, if one is trusted.
    pub fn pin(&self, generation: u64) -> Option<&str> {
        let (_, pin) = self.cas.iter().find(|(found, _)| *found == generation)?;
        Some(pin)
    }
}

/// Whether the keys in `dir` are those in `earlier`, or came from them by rotations. A server keeps every key
/// that has encrypted its Secrets, so this is known even after the earlier CA has been dropped. Returns
/// `None` if those keys are missing or damaged.
pub fn descends_from(dir: &Path, earlier: &Path) -> Option<bool> {
    let wanted = std::fs::read(earlier.join(SECRETS_KEY)).ok()?;
    let current = std::fs::read(dir.join(SECRETS_KEY)).ok()?;
    if wanted.is_empty() || current.len() != wanted.len() {
        return None;
    }
    if current == wanted {
        return Some(true);
    }
    let former = std::fs::read(dir.join(FORMER_SECRETS_KEYS)).ok()?;
    if former.chunks(wanted.len()).any(|key| key == wanted) {
        return Some(true);
    }
    // Each rotation leaves one former key, so a shorter file has lost some.
    let rotations = Authorities::read(dir).ok()??.generation().saturating_sub(1);
    let is_complete = (former.len() / wanted.len()) as u64 >= rotations;
    is_complete.then_some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_cannot_be_inspected_does_not_count_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(Authorities::read(dir.path()), Ok(None)));
        std::os::unix::fs::symlink(keyring::CA_KEY, dir.path().join(keyring::CA_KEY)).unwrap();
        assert!(Authorities::read(dir.path()).is_err());
    }
}
