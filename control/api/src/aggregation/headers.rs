//! The request headers that tell an extension API server who the user is.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use skiff_auth::User;

use crate::{
    request::{query::percent_encode, subprotocols},
    status::Status,
};

pub(super) const USER: &str = "X-Remote-User";
pub(super) const UID: &str = "X-Remote-Uid";
pub(super) const GROUP: &str = "X-Remote-Group";
pub(super) const EXTRA_PREFIX: &str = "X-Remote-Extra-";

/// Replaces the client's credentials, and all it claims about its identity, with the authenticated `user`.
///
/// # Errors
/// 400 if a header cannot carry a part of the identity unchanged.
pub(crate) fn identify(headers: &mut HeaderMap, user: &User) -> Result<(), Status> {
    remove_credentials(headers);
    append(headers, USER, &user.name)?;
    if !user.uid.is_empty() {
        append(headers, UID, &user.uid)?;
    }
    for group in &user.groups {
        append(headers, GROUP, group)?;
    }
    for (key, values) in &user.extra {
        let name = format!("{EXTRA_PREFIX}{}", percent_encode(key));
        for value in values {
            append(headers, &name, value)?;
        }
    }
    Ok(())
}

fn remove_credentials(headers: &mut HeaderMap) {
    let is_claim = |name: &&HeaderName| {
        ["x-remote-", "impersonate-"]
            .iter()
            .any(|prefix| name.as_str().starts_with(prefix))
    };
    let claims: Vec<HeaderName> = headers.keys().filter(is_claim).cloned().collect();
    for name in claims.into_iter().chain([header::AUTHORIZATION, header::COOKIE]) {
        headers.remove(name);
    }
    let (_, kept) = subprotocols::split(headers);
    match HeaderValue::from_str(&kept.join(", ")) {
        Ok(kept) if !kept.is_empty() => headers.insert(header::SEC_WEBSOCKET_PROTOCOL, kept),
        _ => headers.remove(header::SEC_WEBSOCKET_PROTOCOL),
    };
}

fn append(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), Status> {
    let refused = || Status::bad_request(format!("{value:?} cannot be sent in the header {name}"));
    // The receiver trims a value, which would turn " admin" into "admin".
    if value.trim_ascii() != value {
        return Err(refused());
    }
    let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| refused())?;
    let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| refused())?;
    headers.try_append(name, value).map(drop).map_err(|_| refused())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_a_header_would_change_is_refused() {
        for name in [" admin", "admin\t", "a\r\nX-Remote-Group: b"] {
            assert!(identify(&mut HeaderMap::new(), &User::authenticated(name, &[])).is_err());
        }
    }
}
