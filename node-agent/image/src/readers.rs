//! Decides which pods may run an image that the store has, without asking its registry.
//!
//! A pull that needed a pod's Secret *restricts* the image's names in that repository to their *readers*: the
//! Secrets that have pulled it. Names that came in any other way are open to all pods, and stay so. The
//! readers are part of the image's record, so they are written with its names and removed with it.
//!
//! Source: Kubernetes, "Images", "Ensure image pull credential verification", with the policy
//! `NeverVerifyPreloadedImages`.

use serde::{Deserialize, Serialize};

use crate::{
    Credentials, Error, Image, ImageStore, Keyring,
    index::{Index, Names, Record},
    manifest::sha256,
};

/// The most readers of an image in one repository. A Secret that is not among them asks the registry.
const MAX_READERS: usize = 100;

/// Identifies a pull secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretId {
    /// The Secret's namespace.
    pub namespace: String,
    /// The Secret's name.
    pub name: String,
    /// The Secret's UID.
    pub uid: String,
}

/// A Secret with whose credentials a registry has served an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reader {
    secret: SecretId,
    /// The hash of the repository and the credentials.
    login: String,
}

impl Reader {
    pub(crate) fn new(secret: &SecretId, repository: &str, credentials: &Credentials) -> Self {
        let parts = serde_json::json!(["reader", repository, credentials.parts()]);
        Self {
            secret: secret.clone(),
            login: sha256(parts.to_string().as_bytes()),
        }
    }
}

/// The pull secrets that a pod presents for an image.
#[derive(Debug, Default)]
pub struct Claim {
    /// The credentials of the Secrets that could be read.
    pub keyring: Keyring,
    /// The namespaces and names of Secrets that count without their content.
    pub vouched: Vec<(String, String)>,
}

/// The answer to a [`Claim`].
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Denied,
    Allowed,
    /// Another Secret has a reader's credentials. It becomes a reader of this repository, so that it still
    /// counts after its credentials are rotated.
    AllowedAsCopy(String, Reader),
}

impl ImageStore {
    /// Returns whether a pod may run the image `id`, which it has found by `reference`; blocks.
    pub fn admits(&self, id: &str, reference: &str, claim: &Claim) -> Result<bool, Error> {
        let dir = &self.inner.config.dir;
        let name = crate::name(reference)?;
        let index = Index::read(dir)?;
        let Some(record) = index.images.get(id) else {
            return Ok(false);
        };
        let (repository, reader) = match record.decide(&name, claim) {
            Decision::Denied => return Ok(false),
            Decision::Allowed => return Ok(true),
            Decision::AllowedAsCopy(repository, reader) => (repository, reader),
        };
        let noted = Index::update(dir, |index| {
            let record = index.images.get_mut(id);
            let readers = record.and_then(|record| record.readers.get_mut(&repository));
            // Only a pull may displace other readers.
            if let Some(readers) = readers.filter(|readers| readers.len() < MAX_READERS) {
                add(readers, reader);
            }
            Ok(())
        });
        // A full disk must not stop a pod that has the right credentials.
        if let Err(error) = noted {
            let error = skiff_support::chain(&error);
            tracing::warn!(error, "failed to record a pull secret");
        }
        Ok(true)
    }
}

impl Image {
    /// Puts the digests of the repository of `full_name` first. The first digest becomes a container's
    /// `imageID`, and another repository may be closed to its pod.
    #[must_use]
    pub fn under_name(mut self, full_name: &str) -> Self {
        let repository = repository_of(full_name);
        self.digests.sort_by_key(|name| repository_of(name) != repository);
        self
    }
}

impl Record {
    /// Notes who may use `names`, which the image is about to get.
    pub(crate) fn note_reader(&mut self, names: &Names) {
        for name in names.tags.iter().chain(&names.digests) {
            let repository = repository_of(name);
            let Some(reader) = &names.reader else {
                self.readers.remove(repository);
                continue;
            };
            if !self.is_open_in(repository) {
                add(
                    self.readers.entry(repository.to_owned()).or_default(),
                    reader.clone(),
                );
            }
        }
    }

    /// Returns whether every pod may run the image.
    pub(crate) fn is_open(&self) -> bool {
        !self.has_unknown_readers() && self.decide("", &Claim::default()) == Decision::Allowed
    }

    /// Returns whether the image has only come from registries, to a release that may have used a personal
    /// login for its open names.
    pub(crate) fn has_unknown_readers(&self) -> bool {
        !self.verified && self.used.is_some() && self.origins.is_empty()
    }

    /// Returns the names that no reader restricts.
    pub(crate) fn open_names(&self) -> impl Iterator<Item = &String> {
        self.names()
            .filter(|name| !self.readers.contains_key(repository_of(name)))
    }

    /// Restricts all open names, so that their next pull decides who may use them.
    pub(crate) fn restrict_open_names(&mut self) {
        let open = Vec::from_iter(self.open_names().map(|name| repository_of(name).to_owned()));
        self.readers
            .extend(open.into_iter().map(|repository| (repository, Vec::new())));
    }

    fn is_open_in(&self, repository: &str) -> bool {
        !self.readers.contains_key(repository) && self.names().any(|name| repository_of(name) == repository)
    }

    /// Decides for a full name. Any text that is not among the image's names stands for its id, which is as
    /// good as the most open of them.
    fn decide(&self, name: &str, claim: &Claim) -> Decision {
        let is_name = self.names().any(|known| known == name);
        let is_meant = |repository: &str| !is_name || repository == repository_of(name);
        let is_open = |repository: &str| is_meant(repository) && !self.readers.contains_key(repository);
        if self.readers.is_empty() || self.names().any(|known| is_open(repository_of(known))) {
            return Decision::Allowed;
        }
        self.readers
            .iter()
            .filter(|(repository, _)| is_meant(repository))
            .map(|(repository, readers)| claim.against(repository, readers))
            .find(|decision| *decision != Decision::Denied)
            .unwrap_or(Decision::Denied)
    }
}

impl Claim {
    fn against(&self, repository: &str, readers: &[Reader]) -> Decision {
        let is_vouched = |SecretId { namespace, name, .. }: &SecretId| {
            let mut vouched = self.vouched.iter();
            vouched.any(|one| one.0 == *namespace && one.1 == *name)
        };
        if readers.iter().any(|reader| is_vouched(&reader.secret)) {
            return Decision::Allowed;
        }
        let is_reader =
            |secret: &SecretId| !secret.uid.is_empty() && readers.iter().any(|known| known.secret == *secret);
        // A reader's credentials may have been rotated since the pull.
        let (host, path) = repository.split_once('/').unwrap_or((repository, ""));
        if self
            .keyring
            .matching(host, path)
            .any(|login| is_reader(&login.secret))
        {
            return Decision::Allowed;
        }
        // All entries count here, because the credentials may be those of a mirror.
        for login in self.keyring.logins() {
            let reader = Reader::new(&login.secret, repository, &login.credentials);
            if readers.contains(&reader) {
                return Decision::Allowed;
            }
            if readers.iter().any(|known| known.login == reader.login) {
                return Decision::AllowedAsCopy(repository.to_owned(), reader);
            }
        }
        Decision::Denied
    }
}

/// Makes `reader` the newest of `readers`, in place of the same Secret's earlier entry or of the oldest one.
fn add(readers: &mut Vec<Reader>, reader: Reader) {
    if readers.contains(&reader) {
        return;
    }
    readers.retain(|known| known.secret != reader.secret);
    if readers.len() >= MAX_READERS {
        readers.remove(0);
    }
    readers.push(reader);
}

/// Returns the `registry/repository` of a full name, which has a tag or a digest.
fn repository_of(name: &str) -> &str {
    let split = name.split_once('@').or_else(|| name.rsplit_once(':'));
    split.map_or(name, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_keeps_one_reader_per_secret_and_only_the_newest() {
        let reader = |uid: usize, password: &str| {
            let secret = SecretId {
                uid: uid.to_string(),
                ..SecretId::default()
            };
            let login = Credentials::Basic("user".into(), password.into());
            Reader::new(&secret, "r.test/app", &login)
        };
        let mut readers = Vec::new();
        add(&mut readers, reader(0, "old"));
        add(&mut readers, reader(0, "new"));
        assert_eq!(readers, [reader(0, "new")]);
        for uid in 1..=MAX_READERS {
            add(&mut readers, reader(uid, "new"));
        }
        assert_eq!(readers.len(), MAX_READERS);
        assert_eq!(readers[0], reader(1, "new"));
    }
}
