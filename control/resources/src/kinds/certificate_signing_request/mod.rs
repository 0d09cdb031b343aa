//! CertificateSigningRequest. Its spec never changes, `/approval` writes the conditions, and `/status`
//! everything but the decision.

mod request;
mod validate;

use serde_json::Value;
use skiff_objects::Conditions as _;

pub use request::{Request, RequestError};

use crate::{
    Column, Part, Strategy, age, meta,
    print::{self, AGE, NAME, column},
    validate::Errors,
    value::{carry, int, list_mut, text},
};

/// Signs the client certificates of users.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// Signs the client certificates of nodes.
pub const NODE_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signs the serving certificates of nodes.
pub const NODE_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

/// The subresource that approves or denies a request.
pub const APPROVAL: Part = Part::Other("approval");

/// The condition types that only [`APPROVAL`] may write.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];

const COLUMNS: &[Column] = &[
    NAME,
    AGE,
    column(
        "SignerName",
        "string",
        "The signer that is asked for a certificate.",
    ),
    column("Requestor", "string", "The user who created the request."),
    column(
        "RequestedDuration",
        "string",
        "The requested lifetime of the certificate.",
    ),
    column(
        "Condition",
        "string",
        "Whether it is pending, approved, denied, failed or issued.",
    ),
];

pub(crate) struct CertificateSigningRequest;

impl Strategy for CertificateSigningRequest {
    fn prepare_create(&self, object: &mut Value) {
        meta::clear_status(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::keep_generation(new, old);
        carry("spec", old, new);
        match part {
            Part::Main => carry("status", old, new),
            Part::Status => restore_decisions(new, old),
            Part::Other(_) => carry("status.certificate", old, new),
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::create(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        validate::update(errors, part, new, old);
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "spec.signerName").then(|| text(object, path).to_owned())
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn own_cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let duration = int(object, "spec.expirationSeconds").map_or_else(|| "<none>".to_owned(), age::human);
        vec![
            print::text_or(object, "spec.signerName", "<none>"),
            text(object, "spec.username").into(),
            duration.into(),
            summary(object).into(),
        ]
    }
}

/// Undoes edits to an existing decision. Validation refuses one that is added or removed.
fn restore_decisions(new: &mut Value, old: &Value) {
    for written in list_mut(new, "status.conditions") {
        let decision = DECISIONS.iter().find(|kind| written["type"] == **kind);
        if let Some(stored) = decision.and_then(|kind| old.condition(kind)) {
            *written = stored.clone();
        }
    }
}

/// The Condition column, such as `Approved,Issued`.
fn summary(object: &Value) -> String {
    let has = |kind: &&str| object.condition(kind).is_some();
    let mut parts = vec![DECISIONS.into_iter().find(has).unwrap_or("Pending")];
    parts.extend(Some("Failed").filter(has));
    if !text(object, "status.certificate").is_empty() {
        parts.push("Issued");
    }
    parts.join(",")
}

/// The end of the validity of the first certificate in a PEM chain.
pub fn expiry(chain: &[u8]) -> Option<jiff::Timestamp> {
    let block = pem::parse(chain).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(block.contents()).ok()?;
    jiff::Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}
