//! Authentication by client certificate, by bearer token or as anonymous.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header};
use skiff_auth::User;

use crate::{app::App, request::subprotocols, status::Status};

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
    if storage.tokens().api_audiences(&verified).next().is_none() {
        return Err(Status::unauthorized());
    }
    Ok(verified.user.clone())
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
