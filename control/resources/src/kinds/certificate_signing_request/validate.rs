//! Validation of a CertificateSigningRequest, with Kubernetes' messages.

use std::collections::HashSet;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use skiff_objects::Conditions as _;

use super::{APPROVAL, DECISIONS, Request};
use crate::{
    Part,
    validate::{
        Errors, Path,
        certificate::{certificates, signer_name},
        fields,
        meta::{self, Scope},
        names, required_text,
    },
    value::{int, list, text},
};

const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// Condition types that are always `True` and can never be removed.
const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];
const MIN_EXPIRATION_SECONDS: i64 = 600;

pub(super) fn create(errors: &mut Errors, object: &Value) {
    meta::object(errors, object, Scope::Cluster, names::path_segment);
    if let Err(error) = Request::from_object(object) {
        // The value is not shown: it may be a private key that was pasted by mistake.
        errors.invalid_without_value(&Path::root("spec.request"), &error.to_string());
    }
    usages(errors, object);
    signer_name(
        errors,
        &Path::root("spec.signerName"),
        text(object, "spec.signerName"),
    );
    if let Some(seconds) = int(object, "spec.expirationSeconds").filter(|s| *s < MIN_EXPIRATION_SECONDS) {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.invalid(&Path::root("spec.expirationSeconds"), seconds, detail);
    }
}

pub(super) fn update(errors: &mut Errors, part: Part, new: &Value, old: &Value) {
    meta::update(errors, new, old);
    meta::object(errors, new, Scope::Cluster, names::path_segment);
    conditions(errors, new);
    let path = Path::root("status.conditions");
    for kind in FINAL {
        let verb = match (old.condition(kind), new.condition(kind)) {
            (Some(_), None) => "remove",
            (None, Some(_)) if part != APPROVAL && DECISIONS.contains(&kind) => "add",
            _ => continue,
        };
        errors.forbidden(
            &path,
            &format!("updates may not {verb} a condition of type {kind:?}"),
        );
    }
    let path = Path::root("status.certificate");
    match (text(old, "status.certificate"), text(new, "status.certificate")) {
        (stored, written) if stored == written => {}
        ("", written) => {
            if let Err(detail) = certificates(&STANDARD.decode(written).unwrap_or_default()) {
                errors.invalid(&path, "<certificate data>", &detail);
            }
        }
        _ => errors.forbidden(&path, "updates may not modify existing certificate content"),
    }
}

fn usages(errors: &mut Errors, object: &Value) {
    if list(object, "spec.usages").is_empty() {
        errors.required(&Path::root("spec.usages"), "");
    }
    let mut seen = HashSet::new();
    fields::each(
        errors,
        &Path::root("spec"),
        &object["spec"],
        "usages",
        |errors, path, usage| {
            let usage = text(usage, "");
            if !USAGES.contains(&usage) {
                errors.not_supported(path, usage, &USAGES);
            }
            if !seen.insert(usage.to_owned()) {
                errors.duplicate(path, usage);
            }
        },
    );
}

fn conditions(errors: &mut Errors, object: &Value) {
    let path = Path::root("status");
    let status = &object["status"];
    fields::each(errors, &path, status, "conditions", |errors, path, condition| {
        required_text(errors, path, condition, "type");
        let is_final = FINAL.contains(&text(condition, "type"));
        let allowed: &[&str] = if is_final {
            &["True"]
        } else {
            &["False", "True", "Unknown"]
        };
        fields::choice(errors, path, condition, "status", allowed);
    });
    fields::unique(errors, &path, status, "conditions", "type");
    if DECISIONS.iter().all(|kind| object.condition(kind).is_some()) {
        let detail = "Approved and Denied conditions are mutually exclusive";
        errors.invalid(&path.field("conditions"), "Denied", detail);
    }
}
