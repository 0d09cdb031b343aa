//! Computes the hash by which a request chooses its endpoint.

use http::HeaderMap;
use sha2::{Digest as _, Sha256};

use super::{Exchange, Facts, url};
use crate::refusal::Refusal;

/// Hashes the parts of a request that the rule's key names, unless cookies decide. A part that the request
/// lacks counts as empty.
pub(super) fn hash(exchange: &Exchange, facts: &Facts, headers: &HeaderMap) -> Result<Option<u64>, Refusal> {
    let rule = exchange.rule();
    let (Some(key), None) = (&rule.hash_key, &rule.affinity) else {
        return Ok(None);
    };
    let mut digest = Sha256::new_with_prefix(&*url::expand(&exchange.request, &key.template, facts, None)?);
    for name in &key.parameters {
        digest.update(parameter(facts.uri.query().unwrap_or_default(), name));
    }
    for field in &key.fields {
        digest.update(field.value_in(headers).unwrap_or_default());
    }
    let digest = digest.finalize();
    Ok(digest.first_chunk().copied().map(u64::from_be_bytes))
}

/// Returns the first value of a query parameter as nginx does: its name in any case, and the value still
/// encoded.
fn parameter<'a>(query: &'a str, name: &str) -> &'a str {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let found = pairs.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map_or("", |(_, value)| value)
}
