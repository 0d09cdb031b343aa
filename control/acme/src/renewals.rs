//! Reads from the stored order histories when certificates are due, for the check of the cluster's health.

use serde_json::Value;
use skiff_formats::json::text;
pub use skiff_protocol::ingress::challenges::NAMESPACE;

pub use crate::issuer::order_history::Validity;
use crate::{issuer::order_history::OrderHistory, objects::parse_state};

/// The name of the Secret in [`NAMESPACE`] that holds a namespace's order history, without that namespace.
pub const HISTORY_PREFIX: &str = "skiff-acme.";

/// A Secret has the name of an order history, but another content.
#[derive(Debug, thiserror::Error)]
#[error("Secret {NAMESPACE}/{0} is not a record of ACME orders")]
pub struct NotAHistory(String);

/// Returns the TLS Secret, as `NAMESPACE/NAME`, that an order history has to renew first.
///
/// # Errors
/// `secret` holds no order history. The controller then renews nothing in its namespace.
pub fn first_due(secret: &Value) -> Result<Option<(String, Validity)>, NotAHistory> {
    let name = text(secret, "metadata.name");
    let parsed = name
        .strip_prefix(HISTORY_PREFIX)
        .zip(parse_state::<OrderHistory>(secret));
    let (namespace, history) = parsed.ok_or_else(|| NotAHistory(name.to_owned()))?;
    Ok(history
        .first_due()
        .map(|(secret, validity)| (format!("{namespace}/{secret}"), validity)))
}
