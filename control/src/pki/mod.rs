//! The cluster's own certificate authority: a CA, a server certificate that renews itself in process, client
//! certificates for the admin and for nodes, and the key of service-account tokens.
//!
//! Files in `<data dir>/pki`, all 0600 and written by rename: `ca.key`, `ca.crt`, `service-account.key`,
//! `join-token`, `server-token`, the same on all members; and `member.key`, which identifies a member to the
//! others. Leaf certificates are not stored, but issued at every start. `keyring.rs` describes the rotation
//! of the CA.

mod files;
mod inspect;
pub mod join_token;
mod keyring;
mod keys;
mod member;
mod renewable;
mod requested;
mod sec1;
mod serving;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::RwLock;
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    KeyPair, KeyUsagePurpose,
};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use keyring::Keyring;

pub use files::write_private;
pub use inspect::{Authorities, descends_from};
pub use keyring::is_cluster_ca;
pub use keys::{Keys, Stage, prepare_member_key};
pub(crate) use member::is_member_name;
pub use member::{Tls, member_name, member_of};
pub use serving::{MinTls, ServingCertificate};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Longer than most machines live; a new CA is a deliberate act.
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The lifetime of user and node certificates. Servers recognize the certificates of agents by it: see
/// [`skiff_auth::authn::NODE_VALIDITY`].
const CLIENT_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
/// The lifetime of members' serving and peer certificates, which are issued at every start and renewed in
/// their last third.
const SERVER_LIFETIME: Duration = Duration::from_secs(14 * 24 * 3600);
/// Clocks of other machines may be behind ours.
const BACKDATE: Duration = DAY;

/// A failed operation on keys or certificates.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("{operation} {path:?}")]
    File {
        /// `read`, `write`, `create`.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A file has invalid content.
    #[error(
        "{path:?} is not usable ({reason}); restore it from a backup, or remove the directory to start a new cluster"
    )]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The defect in the content.
        reason: String,
    },
    /// A JSON file is corrupt, or from a newer release.
    #[error(transparent)]
    Format(#[from] skiff_support::versioned::FormatError),
    /// A certificate could not be issued.
    #[error("issue a certificate for {subject:?}")]
    Certificate {
        /// The certificate's subject.
        subject: String,
        /// The cause.
        #[source]
        source: rcgen::Error,
    },
    /// A certificate request that will not be signed.
    #[error("the certificate request is refused: {0}")]
    Request(String),
    /// The TLS library refused the configuration.
    #[error("configure TLS")]
    Tls(#[source] rustls::Error),
}

/// Returns the conversion of a failure to issue a certificate for `subject`.
fn issuing(subject: &str) -> impl Fn(rcgen::Error) -> PkiError + Copy {
    move |source| PkiError::Certificate {
        subject: subject.into(),
        source,
    }
}

/// A key and its certificate, both PEM.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The certificate.
    pub certificate_pem: String,
    /// The certificate's private key, PKCS#8.
    pub key_pem: String,
}

/// The certificate authority and the keys beside it.
pub struct Pki {
    dir: PathBuf,
    keyring: RwLock<Arc<Keyring>>,
    /// The key identifiers of the CAs that were trusted earlier in this run.
    dropped: RwLock<Vec<String>>,
    /// The trusted CAs.
    ca: watch::Sender<String>,
    member_key_pem: String,
}

impl Pki {
    /// Reads the keys in `dir`, creating the missing ones. A crash at any point leaves a directory that the
    /// next start completes: the CA's certificate can be recreated from its key.
    ///
    /// # Errors
    /// `File` and `Unusable`.
    pub fn open(dir: &Path) -> Result<Self, PkiError> {
        files::create_private_dir(dir)?;
        // Two processes that both find a file missing would each go on with a key of their own.
        let _lock = files::lock(dir)?;
        // The member's key is the first file, because a purge recognizes the directory by it.
        let member_key_pem = files::read_or_make(&dir.join(keys::MEMBER_KEY), || new_key_pem("member"))?;
        let keyring = Keyring::open(dir)?;
        Ok(Self {
            dir: dir.into(),
            dropped: RwLock::default(),
            ca: watch::Sender::new(keyring.bundle()),
            keyring: RwLock::new(Arc::new(keyring)),
            member_key_pem,
        })
    }

    fn keyring(&self) -> Arc<Keyring> {
        self.keyring.read().clone()
    }

    /// The directory of the files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the certificates of the trusted CAs, the signer first.
    pub fn ca_pem(&self) -> String {
        self.keyring().bundle()
    }

    /// Returns the end of the signing CA's validity, in seconds since the epoch.
    pub(crate) fn ca_expiry(&self) -> i64 {
        self.keyring().trusted[0].expiry
    }

    /// Subscribes to [`Pki::ca_pem`], which changes at each step of a rotation.
    pub fn follow_ca(&self) -> watch::Receiver<String> {
        self.ca.subscribe()
    }

    /// Returns the join token pins of the trusted CAs, the signer first.
    pub fn pins(&self) -> Vec<String> {
        self.keyring().trusted.iter().map(|ca| ca.pin.clone()).collect()
    }

    /// Whether the CA with this key identifier was trusted earlier in this run and no longer is. Its existing
    /// connections must be refused like new ones, which TLS rejects. An unknown CA may be the next one,
    /// verified through the current one.
    pub fn has_dropped(&self, issuer: &str) -> bool {
        self.dropped.read().iter().any(|dropped| dropped == issuer)
    }

    /// The keys of service-account tokens, EC P-256, PKCS#8: the one that signs, then one that still
    /// verifies.
    pub fn service_account_keys(&self) -> Vec<String> {
        let keyring = self.keyring();
        let former = keyring
            .former
            .as_ref()
            .map(|former| former.service_account_key.clone());
        std::iter::once(keyring.service_account_key.clone())
            .chain(former)
            .collect()
    }

    /// Returns the token with which a node joins: `K<hex SHA-256 of the CA's certificate>::<secret>`. The
    /// first half lets the node authenticate the cluster, the second lets the cluster authenticate the node.
    pub fn join_token(&self) -> String {
        let keyring = self.keyring();
        token('K', &keyring.trusted[0].pin, &keyring.join_token)
    }

    /// Returns the token with which a server joins. It differs from the nodes' token, since members get the
    /// cluster's keys.
    pub fn server_token(&self) -> String {
        let keyring = self.keyring();
        token('S', &keyring.trusted[0].pin, &keyring.server_token)
    }

    /// Whether `token` (as made by [`Pki::join_token`]) is ours, or was until a rotation that is not
    /// finished.
    pub fn accepts(&self, token: &str) -> bool {
        self.is_former_join_token(token) || is_same(token, &self.join_token())
    }

    /// Whether `token` (as made by [`Pki::server_token`]) is ours. One from before a rotation is refused,
    /// since it grants the cluster's keys.
    pub fn accepts_server(&self, token: &str) -> bool {
        is_same(token, &self.server_token())
    }

    fn is_former_join_token(&self, given: &str) -> bool {
        let keyring = self.keyring();
        let (Some(former), Some(ca)) = (&keyring.former, keyring.trusted.get(1)) else {
            return false;
        };
        is_same(given, &token('K', &ca.pin, &former.join_token))
    }

    /// A client certificate for `common_name` in `organizations`, with a new key.
    ///
    /// # Errors
    /// `Certificate`.
    pub fn issue_client(&self, common_name: &str, organizations: &[&str]) -> Result<Identity, PkiError> {
        let failed = issuing(common_name);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let params = client_params(common_name, organizations, CLIENT_LIFETIME, SystemTime::now());
        let keyring = self.keyring();
        let certificate = params.signed_by(&key, &keyring.issuer).map_err(failed)?;
        Ok(Identity {
            certificate_pem: keyring.with_cross(&certificate.pem()),
            key_pem: sec1::to_pem(&key).map_err(failed)?,
        })
    }

    /// Signs a node's own request. Only its public key is taken from it: name, groups and uses are ours.
    ///
    /// # Errors
    /// `Request` when it does not parse or its signature is wrong.
    pub fn sign_node(&self, node: &str, csr_pem: &str) -> Result<String, PkiError> {
        self.sign_node_in(None, node, csr_pem)
    }

    /// Signs the request of the node beside this server, like [`Pki::sign_node`]. No server has checked that
    /// the node's name is free, so the certificate is marked.
    ///
    /// # Errors
    /// As [`Pki::sign_node`].
    pub fn sign_local_node(&self, node: &str, csr_pem: &str) -> Result<String, PkiError> {
        self.sign_node_in(Some(skiff_auth::authn::LOCAL_UNIT), node, csr_pem)
    }

    fn sign_node_in(&self, unit: Option<&str>, node: &str, csr_pem: &str) -> Result<String, PkiError> {
        let mut request = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(|e| PkiError::Request(e.to_string()))?;
        let name = format!("system:node:{node}");
        request.params = client_params(&name, &["system:nodes"], CLIENT_LIFETIME, SystemTime::now());
        if let Some(unit) = unit {
            let subject = &mut request.params.distinguished_name;
            subject.push(DnType::OrganizationalUnitName, unit);
        }
        let keyring = self.keyring();
        let certificate = request.signed_by(&keyring.issuer).map_err(issuing(node))?;
        Ok(keyring.with_cross(&certificate.pem()))
    }

    fn issue_server(&self, names: &[String], now: SystemTime) -> Result<Identity, PkiError> {
        let failed = issuing("kube-apiserver");
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = CertificateParams::new(names).map_err(failed)?;
        params.distinguished_name = name("kube-apiserver", &[]);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        validity(&mut params, SERVER_LIFETIME, now);
        let keyring = self.keyring();
        let certificate = params.signed_by(&key, &keyring.issuer).map_err(failed)?;
        Ok(Identity {
            // Include the CAs, so that a joining node can find the one its token pins.
            certificate_pem: keyring.with_cross(&certificate.pem()) + &keyring.bundle(),
            key_pem: key.serialize_pem(),
        })
    }
}

/// A server entry in a kubeconfig.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEndpoint {
    /// Name of its cluster and of its context.
    pub name: String,
    /// `https://host:port`.
    pub url: String,
}

impl ServerEndpoint {
    /// Returns the entry for a kubeconfig with a single server.
    pub fn only(url: impl Into<String>) -> Self {
        Self {
            name: CLUSTER.into(),
            url: url.into(),
        }
    }
}

/// Name of the cluster where a kubeconfig names one server only, or one that stands for all.
pub const CLUSTER: &str = "skiff";

/// Returns a kubeconfig for one user of the cluster behind these servers, with the CA `ca_pem`. `current`
/// names the current context.
pub fn kubeconfig(
    ca_pem: &str,
    servers: &[ServerEndpoint],
    current: &str,
    user: &str,
    identity: &Identity,
) -> String {
    use base64::{Engine, prelude::BASE64_STANDARD};
    let b64 = |text: &str| BASE64_STANDARD.encode(text);
    // Quote host names that YAML would not read as strings. A JSON string is also a YAML string.
    let quoted = |name: &str| match name {
        CLUSTER => name.to_owned(),
        _ => serde_json::Value::from(name).to_string(),
    };
    let ca = b64(ca_pem);
    let mut clusters = String::new();
    let mut contexts = String::new();
    for ServerEndpoint { name, url } in servers {
        let name = quoted(name);
        clusters.push_str(&format!(
            "- name: {name}\n  cluster:\n    server: {url}\n    certificate-authority-data: {ca}\n"
        ));
        contexts.push_str(&format!(
            "- name: {name}\n  context:\n    cluster: {name}\n    user: {user}\n"
        ));
    }
    format!(
        "apiVersion: v1\nkind: Config\nclusters:\n{clusters}contexts:\n{contexts}current-context: {current}\nusers:\n\
         - name: {user}\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n",
        current = quoted(current),
        certificate = b64(&identity.certificate_pem),
        key = b64(&identity.key_pem),
    )
}

fn token(letter: char, pin: &str, secret: &str) -> String {
    format!("{letter}{pin}::{}", secret.trim())
}

/// Compares the hashes of two tokens, so that timing reveals nothing to an attacker who guesses.
fn is_same(token: &str, ours: &str) -> bool {
    Sha256::digest(token.as_bytes()) == Sha256::digest(ours.as_bytes())
}

/// Hex SHA-256 of a certificate (DER): what a join token pins.
pub fn der_pin(der: &[u8]) -> String {
    hex::encode(Sha256::digest(der))
}

/// Returns the name of a public key: its hex SHA-256, as [`skiff_auth::authn::key_hash`] computes it for a
/// certificate.
pub fn key_name(key: &impl rcgen::PublicKeyData) -> String {
    der_pin(&key.subject_public_key_info())
}

/// [`key_name`] of the key of a certificate signing request.
///
/// # Errors
/// [`PkiError::Request`] when it does not parse.
pub fn request_key(csr_pem: &str) -> Result<String, PkiError> {
    let request =
        CertificateSigningRequestParams::from_pem(csr_pem).map_err(|e| PkiError::Request(e.to_string()))?;
    Ok(key_name(&request.public_key))
}

/// The names and addresses a server certificate is for.
pub fn server_names(addresses: &[IpAddr], extra: &[String], domain: &str) -> Vec<String> {
    let mut names: Vec<String> = [
        "localhost",
        "127.0.0.1",
        "::1",
        "kubernetes",
        "kubernetes.default",
    ]
    .into_iter()
    .map(str::to_owned)
    .collect();
    names.push("kubernetes.default.svc".into());
    names.push(format!("kubernetes.default.svc.{domain}"));
    names.extend(addresses.iter().map(IpAddr::to_string));
    names.extend(extra.iter().cloned());
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn new_key_pem(subject: &str) -> Result<String, PkiError> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(issuing(subject))?;
    Ok(key.serialize_pem())
}

fn client_params(
    common_name: &str,
    organizations: &[&str],
    lifetime: Duration,
    now: SystemTime,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(common_name, organizations);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    validity(&mut params, lifetime, now);
    params
}

fn name(common_name: &str, organizations: &[&str]) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    for organization in organizations {
        name.push(DnType::OrganizationName, *organization);
    }
    name.push(DnType::CommonName, common_name);
    name
}

fn validity(params: &mut CertificateParams, lifetime: Duration, now: SystemTime) {
    // A machine without a hardware clock boots in 1970, and rustls cannot parse an earlier date.
    let now = now.max(SystemTime::UNIX_EPOCH + BACKDATE);
    params.not_before = (now - BACKDATE).into();
    params.not_after = (now + lifetime).into();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_again_finds_the_same_keys() {
        let dir = tempfile::tempdir().unwrap();
        let first = Pki::open(&dir.path().join("pki")).unwrap();
        let second = Pki::open(&dir.path().join("pki")).unwrap();
        assert_eq!(first.ca_pem(), second.ca_pem());
        assert_eq!(first.join_token(), second.join_token());
        assert!(second.accepts(&first.join_token()));
        assert!(!second.accepts("K00::00"));
    }

    #[test]
    fn a_crash_between_key_and_certificate_is_completed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pki");
        let first = Pki::open(&path).unwrap();
        let identity = first.issue_client("jane", &[]).unwrap();
        std::fs::remove_file(path.join("ca.crt")).unwrap();
        let second = Pki::open(&path).unwrap();
        // The key and name are the same, so the certificates that the first CA issued still verify.
        let der = |pem: &str| pem::parse(pem).unwrap().into_contents();
        let ca = der(&second.ca_pem());
        let leaf = der(&identity.certificate_pem);
        let (_, ca) = x509_parser::parse_x509_certificate(&ca).unwrap();
        let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).unwrap();
        leaf.verify_signature(Some(ca.public_key())).unwrap();
    }

    #[test]
    fn a_broken_key_is_named_and_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pki");
        Pki::open(&path).unwrap();
        std::fs::write(path.join("ca.key"), "garbage").unwrap();
        let error = Pki::open(&path).err().unwrap().to_string();
        assert!(error.contains("ca.key"), "{error}");
        assert_eq!(std::fs::read_to_string(path.join("ca.key")).unwrap(), "garbage");
    }

    #[test]
    fn keys_are_readable_by_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pki");
        Pki::open(&path).unwrap();
        for entry in std::fs::read_dir(&path).unwrap() {
            let mode = entry.unwrap().metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0);
        }
    }

    #[test]
    fn a_node_certificate_tells_how_and_when_it_was_issued() {
        use skiff_auth::authn::{NodeCertificate, Origin, from_certificate};
        use skiff_controllers::{CertificateAuthority as _, Usage};
        use skiff_resources::kinds::certificate_signing_request::Request;

        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = name("system:node:n1", &["system:nodes"]);
        let request =
            params.serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        let request = request.unwrap().pem().unwrap();
        let read = |chain: String| {
            let der = pem::parse(chain).unwrap().into_contents();
            NodeCertificate::parse(&from_certificate(&der).unwrap(), &der).unwrap()
        };
        let before = jiff::Timestamp::now().as_second();
        let joined = read(pki.sign_node("n1", &request).unwrap());
        assert_eq!((joined.name.as_str(), joined.origin), ("n1", Origin::Joined));
        assert!((before..=jiff::Timestamp::now().as_second()).contains(&joined.issued));
        assert_eq!(
            read(pki.sign_local_node("n1", &request).unwrap()).origin,
            Origin::Local
        );
        let same_validity = CLIENT_LIFETIME + BACKDATE - Duration::from_secs(300);
        let parsed = Request::parse(request.as_bytes()).unwrap();
        let requested = pki.issue(&parsed, &[Usage::ClientAuth], same_validity);
        assert_eq!(read(requested.unwrap()).origin, Origin::External);
    }

    #[test]
    fn a_node_gets_its_own_name_whatever_its_request_says() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = name("kubernetes-admin", &["system:masters"]);
        let request = params.serialize_request(&key).unwrap().pem().unwrap();
        let signed = pem::parse(pki.sign_node("n1", &request).unwrap()).unwrap();
        let user = skiff_auth::authn::from_certificate(signed.contents()).unwrap();
        assert_eq!(user.node(), Some("n1"));
        assert!(!user.is_in("system:masters"));
        assert!(pki.sign_node("n1", "garbage").is_err());
    }
}
