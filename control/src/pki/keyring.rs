//! A member's copy of the cluster's keys on disk: the signing CA and the trusted CAs.
//!
//! ```text
//! one CA ──renewed──► two: the new one signs, both are trusted ──settled──► one CA, the new one
//! ```
//! While there are two, the old CA also cross-signs the new CA's certificate. The cross-signed certificate is
//! sent with everything the new CA signs, so a peer that trusts only the old one (a kubeconfig, a node that
//! was off, a lagging member) keeps working.
//!
//! On disk, `ca.key` selects the signer: the certificate in `ca.crt` with that key. It is written last, so
//! that [`Keys::install`](super::Keys::install) leaves either the old state or the new one at every moment.

use std::{path::Path, time::SystemTime};

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde::{Deserialize, Serialize};

use super::{CA_LIFETIME, PkiError, Stage, files, key_name, name, new_key_pem, validity};
use skiff_support::versioned::Format;

pub(super) const CA_KEY: &str = "ca.key";
pub(super) const CA: &str = "ca.crt";
pub(super) const CROSS: &str = "ca-cross.crt";
pub(super) const SERVICE_ACCOUNT_KEY: &str = "service-account.key";
pub(super) const JOIN_TOKEN: &str = "join-token";
pub(super) const SERVER_TOKEN: &str = "server-token";
pub(super) const FORMER: &str = "former.json";
pub(super) const FORMER_FORMAT: Format = Format {
    version: 1,
    remedy: "copy it from another server, or restore it from a backup",
};

/// The generation of a cluster's first CA. Each later one has its generation in its name.
const FIRST: u64 = 1;
const CA_NAME: &str = "skiff-ca";

/// Whether a certificate, in DER, has the name that skiff gives the CAs of its clusters. This is a hint, and
/// no proof.
pub fn is_cluster_ca(der: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
        let mut names = certificate.subject().iter_common_name();
        names.any(|name| {
            name.as_str()
                .is_ok_and(|name| name.split(' ').next() == Some(CA_NAME))
        })
    })
}

/// The credentials from before a rotation, other than the CA. They stay valid until the rotation is finished.
#[derive(Clone, Serialize, Deserialize)]
pub struct FormerCredentials {
    /// Verifies service-account tokens.
    pub(super) service_account_key: String,
    pub(super) join_token: String,
    pub(super) server_token: String,
    /// The start of the rotation, in seconds since the epoch.
    pub(super) since: u64,
}

/// A trusted CA.
pub(super) struct Ca {
    pub pem: String,
    pub pin: String,
    /// The hash of the CA's key, as [`skiff_auth::authn::key_hash`] computes it.
    key: String,
    /// The CA's key identifier, as it appears in the certificates that the CA signs.
    key_id: String,
    pub generation: u64,
    /// The end of the CA's validity, in seconds since the epoch.
    pub expiry: i64,
}

pub(super) struct Keyring {
    /// One or two; the first one signs.
    pub trusted: Vec<Ca>,
    pub issuer: Issuer<'static, KeyPair>,
    /// The signing CA's certificate, cross-signed by the previous CA.
    pub cross: Option<String>,
    pub service_account_key: String,
    pub join_token: String,
    pub server_token: String,
    pub former: Option<FormerCredentials>,
}

impl Keyring {
    /// Reads the keys in `dir`, and creates the missing ones.
    pub fn open(dir: &Path) -> Result<Self, PkiError> {
        let key_path = dir.join(CA_KEY);
        let key_pem = files::read_or_make(&key_path, || new_key_pem("ca"))?;
        let key = KeyPair::from_pem(&key_pem).map_err(|error| unusable(&key_path, error))?;
        let path = dir.join(CA);
        let text = files::read_or_make(&path, || make_ca(&key, FIRST, None))?;
        let mut trusted = parse(&text).map_err(|reason| unusable(&path, reason))?;
        let own = key_name(&key);
        let signs = trusted.iter().position(|ca| ca.key == own);
        let signs = signs.ok_or_else(|| unusable(&path, "it has no certificate that matches ca.key"))?;
        trusted[..=signs].rotate_right(1);
        let issuer =
            Issuer::from_ca_cert_pem(&trusted[0].pem, key).map_err(|error| unusable(&path, error))?;
        let service_account_key =
            files::read_or_make(&dir.join(SERVICE_ACCOUNT_KEY), || new_key_pem("service-account"))?;
        let token = |name| files::read_or_make(&dir.join(name), || Ok(new_token()));
        let mut cross = None;
        let mut former = None;
        if trusted.len() > 1 {
            cross = files::read(&dir.join(CROSS))?;
            former = FORMER_FORMAT.read(&dir.join(FORMER))?;
        }
        // A cross-signed certificate that an interrupted rotation left behind belongs to another key.
        // One that cannot be parsed is not served either.
        let is_own = |pem: &String| parse(pem).is_ok_and(|cas| cas[0].key == own);
        Ok(Self {
            trusted,
            issuer,
            cross: cross.filter(is_own),
            service_account_key,
            join_token: token(JOIN_TOKEN)?,
            server_token: token(SERVER_TOKEN)?,
            former,
        })
    }

    /// Returns all trusted CAs as PEM, the signer first.
    pub fn bundle(&self) -> String {
        self.trusted.iter().map(|ca| ca.pem.as_str()).collect()
    }

    /// Appends the cross-signed certificate to a leaf of the current CA, for peers that trust only the
    /// previous CA.
    pub fn with_cross(&self, leaf_pem: &str) -> String {
        format!("{leaf_pem}{}", self.cross.as_deref().unwrap_or_default())
    }

    /// Returns the key identifiers of all trusted CAs, as they appear in the certificates that they sign.
    pub fn key_ids(&self) -> impl Iterator<Item = &str> {
        self.trusted.iter().map(|ca| ca.key_id.as_str())
    }
}

/// Returns the stage of a bundle whose first CA signs.
pub(super) fn stage(trusted: &[Ca]) -> Stage {
    Stage {
        generation: trusted[0].generation,
        is_settled: trusted.len() == 1,
    }
}

pub(super) fn new_token() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Creates a CA certificate: self-signed, or cross-signed by `signed_by` for the peers that trust that CA.
pub(super) fn make_ca(
    key: &KeyPair,
    generation: u64,
    signed_by: Option<&Issuer<'_, KeyPair>>,
) -> Result<String, PkiError> {
    let subject = match generation {
        FIRST => CA_NAME.to_owned(),
        later => format!("{CA_NAME} {later}"),
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&subject, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params.use_authority_key_identifier_extension = signed_by.is_some();
    ca_validity(&mut params, SystemTime::now());
    let made = match signed_by {
        Some(issuer) => params.signed_by(key, issuer),
        None => params.self_signed(key),
    };
    let made = made.map_err(|source| PkiError::Certificate { subject, source })?;
    Ok(made.pem())
}

/// Sets a CA's dates so that it stays valid when the clock of a machine's first start is corrected, in either
/// direction.
fn ca_validity(params: &mut CertificateParams, now: SystemTime) {
    // A clock that shows an earlier date has not been set.
    let earliest = SystemTime::from(rcgen::date_time_ymd(2026, 1, 1));
    validity(params, CA_LIFETIME, now.max(earliest));
    params.not_before = (now - CA_LIFETIME).clamp(SystemTime::UNIX_EPOCH, earliest).into();
}

pub(super) fn parse(text: &str) -> Result<Vec<Ca>, String> {
    let blocks = pem::parse_many(text).map_err(|error| error.to_string())?;
    let cas: Result<Vec<Ca>, String> = blocks.iter().map(ca).collect();
    let cas = cas?;
    if cas.is_empty() {
        return Err("it has no certificate".into());
    }
    Ok(cas)
}

fn ca(block: &pem::Pem) -> Result<Ca, String> {
    use x509_parser::extensions::ParsedExtension;
    let der = block.contents();
    let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
    let subject = certificate.subject().iter_common_name().next();
    // A CA whose name has no readable number, such as that of a new cluster, is the first generation.
    let subject = subject.and_then(|cn| cn.as_str().ok()).unwrap_or_default();
    let number = subject
        .strip_prefix(CA_NAME)
        .and_then(|rest| rest.trim().parse().ok());
    let key_id = certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(hex::encode(id.0)),
            _ => None,
        });
    let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Ok(Ca {
        pem: pem::encode_config(block, lines),
        pin: super::der_pin(der),
        key: super::der_pin(certificate.public_key().raw),
        key_id: key_id.unwrap_or_default(),
        generation: number.unwrap_or(FIRST),
        expiry: certificate.validity().not_after.timestamp(),
    })
}

pub(super) fn unusable(path: &Path, reason: impl ToString) -> PkiError {
    PkiError::Unusable {
        path: path.into(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_from_a_wrong_clock_is_valid_before_and_after_the_correction() {
        let year = |year| rcgen::date_time_ymd(year, 1, 1);
        for wrong in [year(1970), year(2000), year(2099)] {
            let mut params = CertificateParams::default();
            ca_validity(&mut params, wrong.into());
            let valid = params.not_before..params.not_after;
            assert!(valid.contains(&wrong) && valid.contains(&year(2030)), "{valid:?}");
        }
    }

    #[test]
    fn no_certificate_starts_before_1970() {
        let mut params = CertificateParams::default();
        validity(&mut params, CA_LIFETIME, SystemTime::UNIX_EPOCH);
        assert_eq!(params.not_before.unix_timestamp(), 0);
    }
}
