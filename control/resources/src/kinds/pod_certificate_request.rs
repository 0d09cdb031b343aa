//! PodCertificateRequest. Its spec never changes, and its status changes once: to issued, denied or failed.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, X509CertificationRequest};

use super::declared::DeclaredStrategy;
use crate::{
    print::{AGE, NAME, column},
    validate::{Errors, Path, certificate, fields, names, required_text, volume_path},
    value::{entries, get, get_mut, int, list, remove, same, set_default, text},
};

const SPEC: Path<'static> = Path::root("spec");
const STATUS: Path<'static> = Path::root("status");
const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The least time between `beginRefreshAt` and either end of the validity.
const REFRESH_MARGIN: i64 = 600;
const KEY_TYPES: [&str; 6] = [
    "ECDSAP256",
    "ECDSAP384",
    "ECDSAP521",
    "ED25519",
    "RSA3072",
    "RSA4096",
];

pub(crate) const REQUEST: DeclaredStrategy = DeclaredStrategy {
    status: Some(|_, _| {}),
    status_change: status,
    defaults: |object| {
        if let Some(spec) = get_mut(object, "spec") {
            set_default(spec, "maxExpirationSeconds", DAY);
        }
        // Protobuf clients send an absent chain as an empty one.
        if text(object, "status.certificateChain").is_empty() {
            remove(object, "status.certificateChain");
        }
    },
    validate: |errors, object, _| spec(errors, &object["spec"]),
    immutable: &["spec"],
    selectable: &["spec.signerName", "spec.podName", "spec.nodeName"],
    columns: &[
        NAME,
        column("PodName", "string", "The pod that the certificate is for."),
        column("ServiceAccountName", "string", "The ServiceAccount of the pod."),
        column("NodeName", "string", "The node of the pod."),
        column(
            "SignerName",
            "string",
            "The signer that is asked for a certificate.",
        ),
        column("State", "string", "Pending, Issued, Denied or Failed."),
        AGE,
    ],
    cells: |object| {
        let fields = ["podName", "serviceAccountName", "nodeName", "signerName"];
        let cells = fields.into_iter().map(|field| text(&object["spec"], field));
        cells
            .chain([outcome(object).unwrap_or("Pending")])
            .map(Value::from)
            .collect()
    },
    ..DeclaredStrategy::NAMESPACED
};

fn outcome(object: &Value) -> Option<&str> {
    list(object, "status.conditions").first()?["type"].as_str()
}

fn spec(errors: &mut Errors, spec: &Value) {
    signer_and_lifetime(errors, &SPEC, spec);
    for field in ["podName", "serviceAccountName", "nodeName"] {
        fields::name(errors, &SPEC, spec, field, names::dns1123_subdomain);
    }
    for field in ["podUID", "serviceAccountUID", "nodeUID"] {
        required_text(errors, &SPEC, spec, field);
    }
    user_annotations(errors, &SPEC, spec, "unverifiedUserAnnotations");
    if public_key(spec).is_none() {
        let detail = "must be a PKCS #10 request in DER with a valid signature";
        errors.invalid_without_value(&SPEC.field("stubPKCS10Request"), detail);
    }
}

/// The SubjectPublicKeyInfo of the request, if its signature is valid.
fn public_key(spec: &Value) -> Option<Vec<u8>> {
    let der = STANDARD.decode(text(spec, "stubPKCS10Request")).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&der).ok()?;
    request.verify_signature().ok()?;
    Some(request.certification_request_info.subject_pki.raw.to_vec())
}

fn signer_and_lifetime(errors: &mut Errors, path: &Path<'_>, object: &Value) {
    let signer = text(object, "signerName");
    certificate::signer_name(errors, &path.field("signerName"), signer);
    let domain = signer.split('/').next().unwrap_or_default();
    let is_kubernetes = domain == "kubernetes.io" || domain.ends_with(".kubernetes.io");
    let longest = if is_kubernetes { DAY } else { 91 * DAY };
    let bound = match int(object, "maxExpirationSeconds") {
        Some(seconds) if seconds < HOUR => (seconds, format!(">= {HOUR}")),
        Some(seconds) if seconds > longest => (seconds, format!("<= {longest}")),
        _ => return,
    };
    let detail = format!("if provided, maxExpirationSeconds must be {}", bound.1);
    errors.invalid(&path.field("maxExpirationSeconds"), bound.0, &detail);
}

fn user_annotations(errors: &mut Errors, path: &Path<'_>, object: &Value, field: &str) {
    for (key, _) in entries(object, field) {
        errors.invalid_each(
            &path.field(field),
            key,
            names::qualified_name(&key.to_lowercase()),
        );
        if !key.contains('/') {
            errors.invalid(&path.field(field), key, "must be a domain-prefixed key");
        }
    }
}

fn status(errors: &mut Errors, new: &Value, old: &Value) {
    let status = &new["status"];
    if same(get(new, "status"), get(old, "status")) {
        return;
    }
    if outcome(old).is_some() {
        let detail = "immutable after PodCertificateRequest is issued, denied, or failed";
        errors.invalid_without_value(&STATUS, detail);
        return;
    }
    fields::at_most(errors, &STATUS, status, "conditions", 1);
    fields::each(
        errors,
        &STATUS,
        status,
        "conditions",
        |errors, path, condition| {
            fields::choice(errors, path, condition, "type", &["Denied", "Failed", "Issued"]);
            fields::choice(errors, path, condition, "status", &["True"]);
            required_text(errors, path, condition, "lastTransitionTime");
            required_text(errors, path, condition, "reason");
        },
    );
    if outcome(new) == Some("Issued") {
        if let Err((field, detail)) = issued(&new["spec"], status) {
            errors.invalid_without_value(&STATUS.field(field), &detail);
        }
    } else if entries(status, "").any(|(field, value)| field != "conditions" && !same(Some(value), None)) {
        errors.invalid_without_value(&STATUS, "only an issued request has a certificate and its times");
    }
}

/// Requires a certificate for the requested key and lifetime, and times that agree with it. The error names a
/// field of the status.
fn issued(spec: &Value, status: &Value) -> Result<(), (&'static str, String)> {
    const CHAIN: &str = "certificateChain";
    let chain = text(status, CHAIN);
    certificate::certificates(chain.as_bytes()).map_err(|detail| (CHAIN, detail))?;
    let block = pem::parse(chain).map_err(|error| (CHAIN, error.to_string()))?;
    let leaf = x509_parser::parse_x509_certificate(block.contents());
    let (_, leaf) = leaf.map_err(|error| (CHAIN, error.to_string()))?;
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    let time = |field| Some(text(status, field).parse::<jiff::Timestamp>().ok()?.as_second());
    let lifetimes = HOUR..=int(spec, "maxExpirationSeconds").unwrap_or(DAY);
    let refreshes = start + REFRESH_MARGIN..=end - REFRESH_MARGIN;
    let rules = [
        (
            CHAIN,
            public_key(spec).as_deref() == Some(leaf.public_key().raw),
            "leaf certificate was not issued to the requested public key",
        ),
        (
            CHAIN,
            lifetimes.contains(&(end - start)),
            "leaf certificate lifetime must be between 1 hour and spec.maxExpirationSeconds",
        ),
        (
            "notBefore",
            time("notBefore") == Some(start),
            "must equal that of the leaf certificate",
        ),
        (
            "notAfter",
            time("notAfter") == Some(end),
            "must equal that of the leaf certificate",
        ),
        (
            "beginRefreshAt",
            time("beginRefreshAt").is_some_and(|at| refreshes.contains(&at)),
            "must be at least 10 minutes after notBefore and before notAfter",
        ),
    ];
    match rules.into_iter().find(|(_, holds, _)| !holds) {
        Some((field, _, detail)) => Err((field, detail.to_owned())),
        None => Ok(()),
    }
}

/// Validates a `podCertificate` source of a projected volume.
pub(crate) fn projection(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    signer_and_lifetime(errors, path, source);
    user_annotations(errors, path, source, "userAnnotations");
    fields::choice(errors, path, source, "keyType", &KEY_TYPES);
    let mut files = vec!["credentialBundlePath", "keyPath", "certificateChainPath"];
    files.retain(|field| !text(source, field).is_empty());
    if files.is_empty() {
        errors.required(
            path,
            "specify at least one of credentialBundlePath, keyPath, and certificateChainPath",
        );
    }
    for field in files {
        volume_path(errors, &path.field(field), text(source, field));
    }
}
