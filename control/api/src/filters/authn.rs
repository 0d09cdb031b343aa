//! Authentication by client certificate, by bearer token or as anonymous, followed by impersonation.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header};
use skiff_auth::{Attributes, User};

use crate::{
    app::App,
    request::{query::percent_decode, subprotocols},
    status::Status,
    storage::Storage,
};

/// Moves a bearer token from the WebSocket subprotocols, where browsers send it, to `Authorization`. Nodes
/// and pods must not see it. A malformed one becomes an empty token, which fails unless the client has a
/// certificate.
pub(crate) fn take_websocket_token(headers: &mut HeaderMap) {
    let (tokens, others) = subprotocols::split(headers);
    let token = match tokens[..] {
        [] => return,
        [token] => BASE64_URL_SAFE_NO_PAD.decode(token).ok(),
        _ => None,
    };
    let authorization = token.and_then(|token| HeaderValue::try_from([b"Bearer ", &token[..]].concat()).ok());
    let others = HeaderValue::try_from(others.join(", ")).unwrap_or(HeaderValue::from_static(""));
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, others);
    let authorization = authorization.unwrap_or(HeaderValue::from_static("Bearer"));
    headers.entry(header::AUTHORIZATION).or_insert(authorization);
}

/// The user of a request, before impersonation. `certificate` is the user of the connection's certificate.
///
/// # Errors
/// 401 for a token that is not valid.
pub(crate) async fn authenticate(
    app: &App,
    headers: &HeaderMap,
    certificate: Option<&Arc<User>>,
) -> Result<Arc<User>, Status> {
    if let Some(user) = certificate {
        return Ok(user.clone());
    }
    let Some(authorization) = headers.get(header::AUTHORIZATION) else {
        return Ok(Arc::new(User::anonymous()));
    };
    let token = authorization
        .as_bytes()
        .split_at_checked("bearer ".len())
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"bearer "))
        .map(|(_, token)| token.trim_ascii())
        .filter(|token| !token.is_empty())
        .ok_or_else(Status::unauthorized)?;
    let storage = &app.registry;
    let verified = match app.tokens.verify(storage, token).await {
        Ok(verified) => verified,
        Err(status) => {
            let user = app.verify_id_token(token).await.ok_or(status)?;
            return user.map(Arc::new).map_err(|error| {
                tracing::debug!(error = error.to_string(), "an ID token was refused");
                Status::unauthorized()
            });
        }
    };
    if !verified.audiences.iter().any(|a| a == storage.tokens().issuer()) {
        return Err(Status::unauthorized());
    }
    Ok(verified.user.clone())
}

/// Reads the value of an `Impersonate-*` header. As in Kubernetes, it need not be ASCII.
fn impersonation_text(value: &HeaderValue) -> Result<&str, Status> {
    str::from_utf8(value.as_bytes())
        .map_err(|_| Status::bad_request("an impersonation header is not valid UTF-8"))
}

/// Returns the effective user after `Impersonate-*`.
///
/// # Errors
/// 403 when the user may not impersonate, 400 when the headers are invalid.
pub(crate) fn impersonate(
    storage: &Storage,
    user: Arc<User>,
    headers: &HeaderMap,
) -> Result<Arc<User>, Status> {
    if !headers.keys().any(|key| key.as_str().starts_with("impersonate-")) {
        return Ok(user);
    }
    let first = |name: &str| headers.get(name).map_or(Ok(""), impersonation_text);
    let name = first("impersonate-user")?;
    let uid = first("impersonate-uid")?;
    let groups = headers
        .get_all("impersonate-group")
        .iter()
        .map(impersonation_text);
    let groups: Vec<&str> = groups.collect::<Result<_, _>>()?;
    let mut extras = Vec::new();
    for (key, value) in headers {
        if let Some(key) = key.as_str().strip_prefix("impersonate-extra-") {
            extras.push((percent_decode(key), impersonation_text(value)?));
        }
    }
    if name.is_empty() {
        return Err(Status::bad_request(
            "requested impersonation without specifying a user to impersonate",
        ));
    }
    let ask = |what: Attributes<'_>| {
        let what = Attributes {
            verb: "impersonate",
            ..what
        };
        storage.require(&user, &what)
    };
    let account = name
        .strip_prefix("system:serviceaccount:")
        .and_then(|n| n.split_once(':'));
    match account {
        Some((namespace, name)) => ask(Attributes {
            resource: "serviceaccounts",
            namespace,
            name,
            ..Attributes::default()
        })?,
        None => ask(Attributes {
            resource: "users",
            name,
            ..Attributes::default()
        })?,
    }
    for group in &groups {
        ask(Attributes {
            resource: "groups",
            name: group,
            ..Attributes::default()
        })?;
    }
    for (key, value) in &extras {
        ask(Attributes {
            group: "authentication.k8s.io",
            resource: "userextras",
            subresource: key,
            name: value,
            ..Attributes::default()
        })?;
    }
    if !uid.is_empty() {
        ask(Attributes {
            group: "authentication.k8s.io",
            resource: "uids",
            name: uid,
            ..Attributes::default()
        })?;
    }
    let mut impersonated = User {
        name: name.to_owned(),
        uid: uid.to_owned(),
        groups: groups.iter().map(|g| (*g).to_owned()).collect(),
        ..User::default()
    };
    if let (Some((namespace, _)), true) = (account, groups.is_empty()) {
        impersonated.groups = vec![
            "system:serviceaccounts".into(),
            format!("system:serviceaccounts:{namespace}"),
        ];
    }
    let implied = if name == "system:anonymous" {
        "system:unauthenticated"
    } else {
        "system:authenticated"
    };
    if !impersonated.is_in(implied) && !impersonated.is_in("system:unauthenticated") {
        impersonated.groups.push(implied.into());
    }
    for (key, value) in extras {
        impersonated.extra.entry(key).or_default().push(value.to_owned());
    }
    Ok(Arc::new(impersonated))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_among_websocket_subprotocols_authenticates_and_is_not_passed_on() {
        let taken = |offered: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(offered));
            take_websocket_token(&mut headers);
            headers
        };
        let headers = taken("base64url.bearer.authorization.k8s.io.YS5iLmM, v5.channel.k8s.io");
        assert_eq!(headers[header::AUTHORIZATION], "Bearer a.b.c");
        assert_eq!(headers[header::SEC_WEBSOCKET_PROTOCOL], "v5.channel.k8s.io");
        assert_eq!(
            taken("base64url.bearer.authorization.k8s.io.!")[header::AUTHORIZATION],
            "Bearer"
        );
        assert_eq!(taken("v5.channel.k8s.io").len(), 1);
    }
}
