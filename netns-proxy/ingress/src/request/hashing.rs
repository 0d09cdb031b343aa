//! Computes the hash by which a request chooses its endpoint.

use http::HeaderMap;
use sha2::{Digest as _, Sha256};

use super::{Facts, url};
use crate::HashKey;

/// Hashes the parts of a request that `key` names. A part that the request lacks counts as empty.
pub(super) fn hash(key: &HashKey, facts: &Facts, headers: &HeaderMap) -> u64 {
    let mut digest = Sha256::new_with_prefix(url::expand(&key.template, facts, None));
    for name in &key.parameters {
        digest.update(parameter(facts.uri.query().unwrap_or_default(), name));
    }
    for field in &key.fields {
        digest.update(field.of(headers).unwrap_or_default());
    }
    let digest = digest.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}

/// Returns the first value of a query parameter as nginx does: its name in any case, and the value still encoded.
fn parameter<'a>(query: &'a str, name: &str) -> &'a str {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let found = pairs.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map_or("", |(_, value)| value)
}
