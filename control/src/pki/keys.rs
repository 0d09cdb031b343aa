//! The keys that all members share, which a joining server gets from the cluster.

use std::{
    io::ErrorKind,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use skiff_api::FORMER_SECRETS_KEYS;

use super::{
    Pki, PkiError, files,
    keyring::{self, FormerCredentials, Keyring},
    new_key_pem,
};

/// The key that identifies a member. It never leaves the member.
pub(super) const MEMBER_KEY: &str = "member.key";
pub(super) const SECRETS_KEY: &str = "secrets.key";
const SECRETS_KEY_BYTES: usize = 32;

/// The keys of a cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct Keys {
    ca_key: String,
    ca_certificate: String,
    service_account_key: String,
    join_token: String,
    server_token: String,
    /// The key that encrypts Secrets, in Base64. It is empty in the store's copy, which is encrypted with it.
    #[serde(default)]
    secrets_key: String,
    /// The previous keys for Secrets, concatenated, in Base64. It is empty in the store's copy.
    #[serde(default)]
    former_secrets_keys: String,
    /// The CA's certificate, cross-signed by the previous CA while that one is still trusted. The previous
    /// CA's own certificate is then the second in `ca_certificate`.
    #[serde(default)]
    cross: Option<String>,
    #[serde(default)]
    former: Option<FormerCredentials>,
}

/// The rotation stage of the cluster's keys, which grows with each change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stage {
    /// How many times keys were generated, including the first.
    pub generation: u64,
    /// Whether the previous keys are no longer valid.
    pub is_settled: bool,
}

impl std::fmt::Display for Stage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let stage = if self.is_settled {
            "alone"
        } else {
            "with the one before"
        };
        write!(f, "{} {stage}", self.generation)
    }
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Keys")
    }
}

impl Pki {
    /// Returns the keys for a joining server.
    ///
    /// # Errors
    /// `File`.
    pub fn keys(&self) -> Result<Keys, PkiError> {
        let read = |name| {
            let path = self.dir.join(name);
            std::fs::read(&path).map_err(files::failed("read", &path))
        };
        // Read the current key before the former ones, so that a key replaced between the two reads is in at
        // least one of them.
        let secrets = read(SECRETS_KEY)?;
        let former = match read(FORMER_SECRETS_KEYS) {
            Err(PkiError::File { source, .. }) if source.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        Ok(Keys {
            secrets_key: BASE64_STANDARD.encode(secrets),
            former_secrets_keys: BASE64_STANDARD.encode(former),
            ..self.shared()
        })
    }

    /// Returns the keys that all members share, without those that encrypt Secrets.
    fn shared(&self) -> Keys {
        let keyring = self.keyring();
        Keys {
            ca_key: keyring.issuer.key().serialize_pem(),
            ca_certificate: keyring.bundle(),
            service_account_key: keyring.service_account_key.clone(),
            join_token: keyring.join_token.clone(),
            server_token: keyring.server_token.clone(),
            secrets_key: String::new(),
            former_secrets_keys: String::new(),
            cross: keyring.cross.clone(),
            former: keyring.former.clone(),
        }
    }

    /// Returns the rotation stage, which grows with each step of a rotation.
    pub fn stage(&self) -> Stage {
        keyring::stage(&self.keyring().trusted)
    }

    /// Returns the time since the unfinished rotation began; `None` if the previous keys are no longer valid.
    pub fn since_renewal(&self, now: SystemTime) -> Option<Duration> {
        let since = self.keyring().former.as_ref()?.since;
        Some(
            now.duration_since(UNIX_EPOCH + Duration::from_secs(since))
                .unwrap_or_default(),
        )
    }

    /// Generates a full set of new keys, with the current ones still valid. Changes nothing yet.
    ///
    /// # Errors
    /// `Certificate`.
    pub fn renewed(&self, now: SystemTime) -> Result<Keys, PkiError> {
        let keyring = self.keyring();
        let generation = keyring.trusted[0].generation;
        let ca_key = new_key_pem("ca")?;
        let key = rcgen::KeyPair::from_pem(&ca_key).map_err(super::issuing("ca"))?;
        let certificate = keyring::make_ca(&key, generation + 1, None)?;
        Ok(Keys {
            ca_certificate: format!("{certificate}{}", keyring.trusted[0].pem),
            cross: Some(keyring::make_ca(&key, generation + 1, Some(&keyring.issuer))?),
            ca_key,
            service_account_key: new_key_pem("service-account")?,
            join_token: keyring::new_token(),
            server_token: keyring::new_token(),
            secrets_key: String::new(),
            former_secrets_keys: String::new(),
            former: Some(FormerCredentials {
                service_account_key: keyring.service_account_key.clone(),
                join_token: keyring.join_token.clone(),
                server_token: keyring.server_token.clone(),
                since: now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            }),
        })
    }

    /// Returns the current keys without the previous ones. Changes nothing yet.
    pub fn settled(&self) -> Keys {
        Keys {
            ca_certificate: self.keyring().trusted[0].pem.clone(),
            cross: None,
            former: None,
            ..self.shared()
        }
    }

    /// Adopts the keys if they are at a later stage, and returns whether they were. After a kill at any
    /// point, the next start has the old keys or the new ones. Subscribers are not notified before
    /// [`Pki::announce`].
    ///
    /// # Errors
    /// `File`, `Unusable`.
    pub fn adopt(&self, keys: &Keys) -> Result<bool, PkiError> {
        let mut keyring = self.keyring.write();
        let unusable = |reason| keyring::unusable(&self.dir.join(keyring::CA), reason);
        let offered = keyring::parse(&keys.ca_certificate).map_err(unusable)?;
        if keyring::stage(&offered) <= keyring::stage(&keyring.trusted) {
            return Ok(false);
        }
        keys.install(&self.dir)?;
        let new = Keyring::open(&self.dir)?;
        let gone = |id: &&str| new.key_ids().all(|stays| stays != *id);
        self.dropped
            .write()
            .extend(keyring.key_ids().filter(gone).map(str::to_owned));
        *keyring = Arc::new(new);
        Ok(true)
    }

    /// Notifies subscribers of the currently trusted CAs.
    pub fn announce(&self) {
        self.ca.send_replace(self.ca_pem());
    }

    /// The hash of this member's key, as others see it in its certificates.
    ///
    /// # Errors
    /// `Unusable`.
    pub fn member_key_hash(&self) -> Result<String, PkiError> {
        key_hash(&self.dir.join(MEMBER_KEY), &self.member_key_pem)
    }
}

impl Keys {
    /// Returns these keys, with every key for Secrets that `earlier` has among their former ones. They then
    /// decrypt whatever `earlier` does. Returns `None` if the keys for Secrets are damaged.
    pub fn succeeding(mut self, earlier: &Self) -> Option<Self> {
        let decode = |text: &String| {
            let bytes = BASE64_STANDARD.decode(text).ok()?;
            let (keys, rest) = bytes.as_chunks::<SECRETS_KEY_BYTES>();
            rest.is_empty().then(|| keys.to_vec())
        };
        let [current] = decode(&self.secrets_key)?[..] else {
            return None;
        };
        let mut former = decode(&self.former_secrets_keys)?;
        for key in [
            decode(&earlier.secrets_key)?,
            decode(&earlier.former_secrets_keys)?,
        ]
        .concat()
        {
            if key != current && !former.contains(&key) {
                former.push(key);
            }
        }
        self.former_secrets_keys = BASE64_STANDARD.encode(former.concat());
        Some(self)
    }

    /// Writes the keys beside the member key in `dir`, which becomes the directory of a [`Pki`] once it is
    /// renamed.
    ///
    /// # Errors
    /// `File`; `Unusable` when the keys are invalid.
    pub fn install(&self, dir: &Path) -> Result<(), PkiError> {
        for (name, text) in [
            (FORMER_SECRETS_KEYS, &self.former_secrets_keys),
            (SECRETS_KEY, &self.secrets_key),
        ] {
            if text.is_empty() {
                continue;
            }
            let path = dir.join(name);
            let secrets = BASE64_STANDARD
                .decode(text)
                .map_err(|error| keyring::unusable(&path, error))?;
            files::write_private_bytes(&path, &secrets)?;
        }
        let former = self
            .former
            .as_ref()
            .map(|former| keyring::FORMER_FORMAT.encode(former));
        for (name, text) in [
            (keyring::SERVICE_ACCOUNT_KEY, Some(&self.service_account_key)),
            (keyring::JOIN_TOKEN, Some(&self.join_token)),
            (keyring::SERVER_TOKEN, Some(&self.server_token)),
            (keyring::FORMER, former.as_ref()),
            (keyring::CROSS, self.cross.as_ref()),
            // The CA's key must be written last: see `keyring.rs`.
            (keyring::CA, Some(&self.ca_certificate)),
            (keyring::CA_KEY, Some(&self.ca_key)),
        ] {
            if let Some(text) = text {
                files::write_private(&dir.join(name), text)?;
            }
        }
        // The previous credentials are obsolete; without a second CA they are never read.
        for (name, stays) in [
            (keyring::FORMER, former.is_some()),
            (keyring::CROSS, self.cross.is_some()),
        ] {
            if !stays
                && let Err(error) = std::fs::remove_file(dir.join(name))
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(name, %error, "cannot remove a file of the previous keys");
            }
        }
        Ok(())
    }
}

/// Creates the member key in `dir` if it is missing, and returns its hash. It identifies a server that
/// retries its join after a crash.
///
/// # Errors
/// `File`, `Unusable`.
pub fn prepare_member_key(dir: &Path) -> Result<String, PkiError> {
    files::create_private_dir(dir)?;
    let path = dir.join(MEMBER_KEY);
    let pem = files::read_or_make(&path, || new_key_pem("member"))?;
    key_hash(&path, &pem)
}

fn key_hash(path: &Path, pem: &str) -> Result<String, PkiError> {
    let key = rcgen::KeyPair::from_pem(pem).map_err(|error| keyring::unusable(path, error))?;
    Ok(super::key_name(&key))
}

#[cfg(test)]
mod tests {
    use rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier as _},
        pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    };

    use super::*;
    use crate::pki::{MinTls, ServingCertificate};

    struct Member {
        _dir: tempfile::TempDir,
        path: std::path::PathBuf,
        pki: Pki,
    }

    fn member() -> Member {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pki");
        let pki = Pki::open(&path).unwrap();
        std::fs::write(path.join(SECRETS_KEY), [7; 32]).unwrap();
        Member { _dir: dir, path, pki }
    }

    fn chain(pem: &str) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .unwrap()
    }

    /// Whether a client that trusts these CAs accepts this chain as a server's.
    fn takes(believed: &str, shown: &str) -> bool {
        let mut roots = RootCertStore::empty();
        chain(believed).into_iter().for_each(|ca| roots.add(ca).unwrap());
        let verifier = WebPkiServerVerifier::builder_with_provider(
            roots.into(),
            Arc::new(skiff_socket::tls::ring_provider()),
        )
        .build()
        .unwrap();
        let chain = chain(shown);
        let name = ServerName::try_from("kubernetes").unwrap();
        verifier
            .verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now())
            .is_ok()
    }

    fn serving(pki: &Pki) -> String {
        let now = SystemTime::now();
        pki.issue_server(&["kubernetes".into()], now)
            .unwrap()
            .certificate_pem
    }

    #[test]
    fn whoever_knows_one_ca_goes_on_until_the_rotation_is_finished() {
        let member = member();
        let pki = &member.pki;
        let old = pki.ca_pem();
        let before = serving(pki);
        let node_token = pki.join_token();
        let server_token = pki.server_token();
        let keys = pki.renewed(SystemTime::now()).unwrap();
        let told = pki.follow_ca();
        assert!(pki.adopt(&keys).unwrap() && !pki.adopt(&keys).unwrap());
        assert!(!told.has_changed().unwrap());
        pki.announce();
        assert_eq!(*told.borrow(), pki.ca_pem());
        let both = pki.ca_pem();
        let during = serving(pki);
        assert_eq!(pki.pins().len(), 2);
        for (believed, shown) in [
            (&old, &before),
            (&old, &during),
            (&both, &before),
            (&both, &during),
        ] {
            assert!(takes(believed, shown));
        }
        // Nodes may join with the previous token; servers, which would get the keys, may not.
        assert!(pki.accepts(&node_token) && pki.accepts(&pki.join_token()));
        assert_ne!(pki.join_token(), node_token);
        assert!(pki.accepts_server(&pki.server_token()) && !pki.accepts_server(&server_token));
        assert_eq!(pki.service_account_keys().len(), 2);

        assert!(pki.adopt(&pki.settled()).unwrap());
        let new = pki.ca_pem();
        let after = serving(pki);
        assert!(takes(&new, &after) && takes(&both, &after) && takes(&new, &during));
        assert!(!takes(&old, &after) && !takes(&new, &before));
        assert!(!pki.accepts(&node_token) && pki.accepts(&pki.join_token()));
        assert_eq!((pki.pins().len(), pki.service_account_keys().len()), (1, 1));
        // Rotate the keys a second time.
        assert!(pki.adopt(&pki.renewed(SystemTime::now()).unwrap()).unwrap());
        assert!(takes(&new, &serving(pki)));
        assert_eq!(pki.stage().generation, 3);
        assert!(!pki.adopt(&keys).unwrap(), "keys of an earlier stage were taken");
    }

    #[test]
    fn a_certificate_says_whether_its_ca_was_dropped() {
        let member = member();
        let pki = &member.pki;
        let issuer = |pki: &Pki| {
            let jane = pki.issue_client("jane", &[]).unwrap();
            skiff_auth::authn::issuer_key(&chain(&jane.certificate_pem)[0]).unwrap()
        };
        let old = issuer(pki);
        pki.adopt(&pki.renewed(SystemTime::now()).unwrap()).unwrap();
        let new = issuer(pki);
        assert!(!pki.has_dropped(&old) && !pki.has_dropped(&new));
        pki.adopt(&pki.settled()).unwrap();
        assert!(pki.has_dropped(&old) && !pki.has_dropped(&new));
    }

    #[test]
    fn killed_at_any_write_a_member_has_the_keys_from_before_or_the_new_ones() {
        let first = member();
        let copy = |from: &Path| {
            let dir = tempfile::tempdir().unwrap();
            for entry in std::fs::read_dir(from).unwrap() {
                let entry = entry.unwrap();
                std::fs::copy(entry.path(), dir.path().join(entry.file_name())).unwrap();
            }
            dir
        };
        let order = [
            keyring::SERVICE_ACCOUNT_KEY,
            keyring::JOIN_TOKEN,
            keyring::SERVER_TOKEN,
            keyring::FORMER,
            keyring::CROSS,
            keyring::CA,
            keyring::CA_KEY,
        ];
        let steps: [fn(&Pki) -> Keys; 2] = [|pki| pki.renewed(SystemTime::now()).unwrap(), Pki::settled];
        for step in steps {
            let old = copy(&first.path);
            let before = first.pki.ca_pem();
            let keys = step(&first.pki);
            first.pki.adopt(&keys).unwrap();
            for written in 0..=order.len() {
                let dir = copy(old.path());
                for name in &order[..written] {
                    let made = first.path.join(name);
                    if made.exists() {
                        std::fs::copy(made, dir.path().join(name)).unwrap();
                    }
                }
                let pki = Pki::open(dir.path()).unwrap();
                // Clients that trust either the old CA or the new one keep working; then the member catches
                // up.
                let shown = serving(&pki);
                assert!(
                    takes(&before, &shown) || takes(&first.pki.ca_pem(), &shown),
                    "{written}"
                );
                pki.adopt(&keys).unwrap();
                assert_eq!(pki.stage(), first.pki.stage(), "after {written} files");
                assert_eq!(pki.ca_pem(), first.pki.ca_pem());
                assert_eq!(pki.service_account_keys(), first.pki.service_account_keys());
                assert_eq!(
                    Pki::open(dir.path()).unwrap().join_token(),
                    first.pki.join_token()
                );
            }
        }
    }

    #[test]
    fn a_server_that_joins_gets_the_keys_as_they_are() {
        let first = member();
        first
            .pki
            .adopt(&first.pki.renewed(SystemTime::now()).unwrap())
            .unwrap();
        let dir = tempfile::tempdir().unwrap();
        let text = serde_json::to_string(&first.pki.keys().unwrap()).unwrap();
        let keys: Keys = serde_json::from_str(&text).unwrap();
        keys.install(dir.path()).unwrap();
        let second = Pki::open(dir.path()).unwrap();
        assert_eq!(second.ca_pem(), first.pki.ca_pem());
        assert_eq!(second.stage(), first.pki.stage());
        assert_eq!(std::fs::read(dir.path().join(SECRETS_KEY)).unwrap(), [7; 32]);
    }

    #[test]
    fn a_serving_certificate_is_replaced_when_another_ca_signs() {
        let member = member();
        let pki = &member.pki;
        let now = SystemTime::now();
        let (serving, _) =
            ServingCertificate::start(pki, vec!["kubernetes".into()], MinTls::default(), now).unwrap();
        let before = serving.leaf();
        serving.renew_if_due(pki, now).unwrap();
        assert_eq!(serving.leaf(), before);
        pki.adopt(&pki.renewed(now).unwrap()).unwrap();
        serving.renew_if_due(pki, now).unwrap();
        assert_ne!(serving.leaf(), before);
    }
}
