//! Checks that the kinds of `certificates.k8s.io` share.

use super::{Errors, Path, meta, names};

const MAX_DOMAIN: usize = 253;
/// A domain, a slash, and `namespace.name`.
const MAX_SIGNER_NAME: usize = MAX_DOMAIN + 1 + 63 + 1 + 253;

/// Requires a name of the form `example.com/signer-name`.
pub(crate) fn signer_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    if name.len() > MAX_SIGNER_NAME {
        errors.too_long(path, MAX_SIGNER_NAME);
        return;
    }
    if name == "kubernetes.io/legacy-unknown" {
        errors.invalid(
            path,
            name,
            "the legacy signerName is not allowed via this API version",
        );
        return;
    }
    let Some((domain, rest)) = name.split_once('/').filter(|(_, rest)| !rest.contains('/')) else {
        let detail = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.invalid(path, name, detail);
        return;
    };
    if domain.len() > MAX_DOMAIN {
        errors.too_long(path, MAX_DOMAIN);
    }
    let rules: [(&str, meta::NameRule); 2] =
        [(domain, names::dns1123_label), (rest, names::dns1123_subdomain)];
    for (segment, rule) in rules {
        let mut faults = segment.split('.').map(|label| (label, rule(label)));
        if let Some((label, messages)) = faults.find(|(_, messages)| !messages.is_empty()) {
            for message in messages {
                errors.invalid(path, segment, &format!("validating label {label:?}: {message}"));
            }
        }
    }
    if !domain.contains('.') {
        errors.invalid(
            path,
            domain,
            "should be a domain with at least two segments separated by dots",
        );
    }
}

/// Requires one or more certificates in PEM, with any text between them.
pub(crate) fn certificates(text: &[u8]) -> Result<(), String> {
    let blocks = pem::parse_many(text).unwrap_or_default();
    if blocks.is_empty() {
        return Err("must contain at least one CERTIFICATE PEM block".into());
    }
    for block in blocks {
        if block.tag() != "CERTIFICATE" {
            return Err(format!(
                "only CERTIFICATE PEM blocks are allowed, found {:?}",
                block.tag()
            ));
        }
        if block.headers().iter().next().is_some() {
            return Err("no PEM block headers are permitted".into());
        }
        if x509_parser::parse_x509_certificate(block.contents()).is_err() {
            return Err("a CERTIFICATE PEM block does not contain an X.509 certificate".into());
        }
    }
    Ok(())
}
