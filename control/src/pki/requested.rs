//! Certificates for approved CertificateSigningRequests.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use rcgen::{
    CertificateParams, DistinguishedName, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType,
    SerialNumber, SigningKey as _, SubjectPublicKeyInfo,
};
use skiff_controllers::{CertificateAuthority, IssueError, Usage};
use skiff_resources::kinds::certificate_signing_request::{Request, expiry};

use super::Pki;

/// Allows for clock skew, as in Kubernetes.
const BACKDATE: Duration = Duration::from_secs(5 * 60);
/// The position of the subject in a version 3 TBSCertificate (RFC 5280, section 4.1).
const SUBJECT_FIELD: usize = 5;
/// An X.509 name without attributes, in DER.
const EMPTY_NAME: &[u8] = b"\x30\x00";

impl fmt::Debug for Pki {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pki")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}

impl CertificateAuthority for Pki {
    fn issue(&self, request: &Request, usages: &[Usage], lifetime: Duration) -> Result<String, IssueError> {
        let key =
            SubjectPublicKeyInfo::from_der(&request.public_key).map_err(|_| IssueError::UnsupportedKey)?;
        let keyring = self.keyring();
        let now = SystemTime::now();
        let ca_end = expiry(keyring.trusted[0].pem.as_bytes()).map(SystemTime::from);
        let end = ca_end.into_iter().fold(now + lifetime, Ord::min);
        let signed = || {
            let mut params = params(request, usages)?;
            params.not_before = (now - BACKDATE).into();
            params.not_after = end.into();
            let draft = params.signed_by(&key, &keyring.issuer)?;
            with_subject(draft.der(), &request.subject, keyring.issuer.key())
        };
        let der = signed().map_err(|error| IssueError::Create(Box::new(error)))?;
        let lines = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        Ok(keyring.with_cross(&pem::encode_config(&pem::Pem::new("CERTIFICATE", der), lines)))
    }
}

fn params(request: &Request, usages: &[Usage]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    // The default is derived from the key, which may be in several requests.
    params.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    if request.subject == EMPTY_NAME {
        // This makes the alternative names critical.
        params.distinguished_name = DistinguishedName::new();
    }
    let names = &mut params.subject_alt_names;
    names.extend(request.addresses.iter().copied().map(SanType::IpAddress));
    for name in &request.dns_names {
        names.push(SanType::DnsName(name.as_str().try_into()?));
    }
    for name in &request.emails {
        names.push(SanType::Rfc822Name(name.as_str().try_into()?));
    }
    for name in &request.uris {
        names.push(SanType::URI(name.as_str().try_into()?));
    }
    for usage in usages {
        match usage {
            Usage::DigitalSignature => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
            Usage::KeyEncipherment => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
            Usage::ClientAuth => params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth),
            Usage::ServerAuth => params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth),
        }
    }
    Ok(params)
}

/// Replaces the subject of a certificate and signs it again. rcgen keeps one value per attribute type, but a
/// user in several groups has several organizations.
fn with_subject(certificate: &[u8], subject: &[u8], key: &KeyPair) -> Result<Vec<u8>, rcgen::Error> {
    let split = |der: &[u8]| {
        let fields = yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der()));
        fields.map_err(|_| rcgen::Error::CouldNotParseCertificate)
    };
    let join = |fields: &[Vec<u8>]| {
        yasna::construct_der(|writer| {
            writer.write_sequence(|writer| fields.iter().for_each(|field| writer.next().write_der(field)));
        })
    };
    // The signed part, the algorithm and the signature.
    let mut parts = split(certificate)?;
    let mut fields = split(&parts[0])?;
    fields[SUBJECT_FIELD] = subject.to_vec();
    parts[0] = join(&fields);
    let signature = key.sign(&parts[0])?;
    parts[2] = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
    Ok(join(&parts))
}

#[cfg(test)]
mod tests {
    use rcgen::DnType;
    use rustls::{pki_types::UnixTime, server::WebPkiClientVerifier};

    use super::*;

    #[test]
    fn a_certificate_has_every_group_of_its_request_and_only_the_granted_usages() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::open(&dir.path().join("pki")).unwrap();
        let provider = skiff_socket::tls::ring_provider().into();
        let roots = crate::pki::serving::roots(&pki).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider)
            .build()
            .unwrap();
        let mut asked = CertificateParams::new(["jane.example.com".to_owned()]).unwrap();
        asked.distinguished_name = crate::pki::name("jane", &["dev"]);
        asked
            .distinguished_name
            .push(DnType::CustomDnType(vec![2, 5, 4, 10]), "ops");
        asked.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        for algorithm in [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
            &rcgen::PKCS_ED25519,
        ] {
            let pem = asked
                .serialize_request(&KeyPair::generate_for(algorithm).unwrap())
                .unwrap()
                .pem()
                .unwrap();
            let request = Request::parse(pem.as_bytes()).unwrap();
            let issue = |usage, seconds| {
                let chain = pki
                    .issue(&request, &[usage], Duration::from_secs(seconds))
                    .unwrap();
                pem::parse(chain).unwrap().into_contents()
            };
            let is_client = |der: &[u8]| {
                verifier
                    .verify_client_cert(&der.into(), &[], UnixTime::now())
                    .is_ok()
            };
            let der = issue(Usage::ClientAuth, 600);
            assert!(is_client(&der) && !is_client(&issue(Usage::ServerAuth, 600)));
            let mut user = skiff_auth::authn::from_certificate(&der).unwrap();
            assert!(
                user.extra
                    .remove("authentication.kubernetes.io/credential-id")
                    .is_some()
            );
            assert_eq!(user, skiff_auth::User::authenticated("jane", &["dev", "ops"]));
            let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
            assert!(!certificate.is_ca() && certificate.key_usage().unwrap().is_none());
            assert_eq!(certificate.public_key().raw, request.public_key);
            assert!(certificate.subject_alternative_name().unwrap().is_some());
            let validity = certificate.validity();
            assert_eq!(
                validity.not_after.timestamp() - validity.not_before.timestamp(),
                900
            );

            let long = pki
                .issue(&request, &[Usage::ClientAuth], crate::pki::CA_LIFETIME * 2)
                .unwrap();
            assert_eq!(expiry(long.as_bytes()), expiry(pki.ca_pem().as_bytes()));
        }
    }
}
