//! ClusterTrustBundle.

use std::collections::HashSet;

use serde_json::Value;

use super::declared::DeclaredStrategy;
use crate::{
    print::{self, AGE, NAME, column},
    validate::{Errors, Path, certificate, labels, names},
    value::{get, remove, text},
};

const MAX_BUNDLE: usize = 1 << 20;
const SIGNER: &str = "spec.signerName";
const BUNDLE: &str = "spec.trustBundle";

pub(crate) const TRUST_BUNDLE: DeclaredStrategy = DeclaredStrategy {
    // `check` has the rest of the rule, which depends on the signer.
    name_rule: names::path_segment,
    // Protobuf clients send an absent signer as an empty one.
    defaults: |object| {
        if text(object, SIGNER).is_empty() {
            remove(object, SIGNER);
        }
    },
    validate: check,
    immutable: &[SIGNER],
    selectable: &[SIGNER],
    columns: &[
        NAME,
        column("SignerName", "string", "The signer that the bundle belongs to."),
        AGE,
    ],
    cells: |object| vec![print::text_or(object, SIGNER, "<none>")],
    ..DeclaredStrategy::CLUSTER
};

fn check(errors: &mut Errors, object: &Value, old: Option<&Value>) {
    let name = text(object, "metadata.name");
    let signer = text(object, SIGNER);
    errors.invalid_each(&Path::root("metadata.name"), name, bundle_name(signer, name));
    if !signer.is_empty() {
        certificate::signer_name(errors, &Path::root(SIGNER), signer);
    }
    let bundle = text(object, BUNDLE);
    if bundle.len() > MAX_BUNDLE {
        errors.too_long(&Path::root(BUNDLE), MAX_BUNDLE);
    } else if old.is_none_or(|old| text(old, BUNDLE) != bundle)
        && let Err(detail) = trust_anchors(bundle)
    {
        errors.invalid_without_value(&Path::root(BUNDLE), &detail);
    }
}

/// The name of a signer's bundle starts with the signer's name, with colons for slashes.
fn bundle_name(signer: &str, name: &str) -> Vec<String> {
    if signer.is_empty() {
        return names::dns1123_subdomain(name);
    }
    let prefix = format!("{}:", signer.replace('/', ":"));
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}

/// Requires one or more distinct CA certificates in PEM.
fn trust_anchors(bundle: &str) -> Result<(), String> {
    certificate::certificates(bundle.as_bytes())?;
    let mut seen = HashSet::new();
    // `certificates` has refused a bundle that does not parse.
    for (i, block) in pem::parse_many(bundle).unwrap_or_default().iter().enumerate() {
        let parsed = x509_parser::parse_x509_certificate(block.contents());
        if !parsed.is_ok_and(|(_, certificate)| certificate.is_ca()) {
            return Err(format!("entry {i} does not have the CA bit set"));
        }
        if !seen.insert(block.contents().to_vec()) {
            return Err(format!("entry {i} is a duplicate trust anchor"));
        }
    }
    Ok(())
}

/// Validates a `clusterTrustBundle` source of a projected volume, but for its path.
pub(crate) fn projection(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    let selector = get(source, "labelSelector");
    match (source["name"].as_str(), source["signerName"].as_str()) {
        (Some(_), Some(_)) => {
            errors.invalid_without_value(path, "only one of name and signerName may be used")
        }
        (None, None) => errors.required(path, "either name or signerName must be specified"),
        (Some(name), None) => {
            let last = name.rsplit(':').next().unwrap_or_default();
            errors.invalid_each(&path.field("name"), name, names::dns1123_subdomain(last));
            errors.invalid_each(&path.field("name"), name, names::path_segment(name));
            if selector.is_some() {
                let detail = "labelSelector must be unset if name is specified";
                errors.invalid_without_value(&path.field("labelSelector"), detail);
            }
        }
        (None, Some(signer)) => {
            certificate::signer_name(errors, &path.field("signerName"), signer);
            labels::selector(errors, &path.field("labelSelector"), selector);
        }
    }
}
