//! EC private keys in the SEC1 form (RFC 5915).
//!
//! Java's fabric8 client takes every PKCS #8 key in a kubeconfig for RSA, and so cannot read an EC key in
//! that form.

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::KeyPair;
use yasna::Tag;

/// Encodes an EC key as `EC PRIVATE KEY`.
pub(super) fn to_pem(key: &KeyPair) -> Result<String, rcgen::Error> {
    let (curve, scalar) = parse_pkcs8(key.serialized_der()).ok_or(rcgen::Error::CouldNotParseKeyPair)?;
    let point = key.public_key_raw();
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_der(&scalar);
            fields
                .next()
                .write_tagged(Tag::context(0), |writer| writer.write_der(&curve));
            fields.next().write_tagged(Tag::context(1), |writer| {
                writer.write_bitvec_bytes(point, point.len() * 8)
            });
        })
    });
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    Ok(pem::encode_config(&Pem::new("EC PRIVATE KEY", der), config))
}

/// Returns the curve and the private scalar, both in DER.
fn parse_pkcs8(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let algorithm = field(der, 1)?;
    let key = field(der, 2)?;
    let key = yasna::parse_der(&key, |reader| reader.read_bytes()).ok()?;
    Some((field(&algorithm, 1)?, field(&key, 1)?))
}

fn field(sequence: &[u8], index: usize) -> Option<Vec<u8>> {
    let fields = yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|field| field.read_der())
    });
    fields.ok()?.into_iter().nth(index)
}

#[cfg(test)]
mod tests {
    use rcgen::PublicKeyData as _;
    use rustls::pki_types::{PrivateKeyDer, pem::PemObject as _};

    use super::*;

    #[test]
    fn the_sec1_form_is_the_same_key() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let read = PrivateKeyDer::from_pem_slice(to_pem(&key).unwrap().as_bytes()).unwrap();
        assert!(matches!(read, PrivateKeyDer::Sec1(_)));
        let signer = rustls::crypto::ring::sign::any_ecdsa_type(&read).unwrap();
        assert_eq!(*signer.public_key().unwrap(), key.subject_public_key_info());
    }
}
