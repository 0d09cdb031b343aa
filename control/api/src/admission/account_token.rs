//! Fills a Secret that is annotated with a ServiceAccount with a token of that account (Kubernetes, "Manually
//! create a long-lived API token for a ServiceAccount").

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use skiff_auth::token::Request;

use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// The type of these Secrets.
pub(crate) const TYPE: &str = "kubernetes.io/service-account-token";
/// The lifetime of a token is effectively unlimited: the token ends with its Secret, its account or its
/// signing key.
const LIFETIME_SECONDS: i64 = 1 << 32;

/// Whether a token was made for a Secret to hold. Such a token stands for Kubernetes' legacy token. A
/// TokenRequest can bind a token to a Secret too, but for a shorter time.
pub(crate) fn is_of_secret(request: &Request) -> bool {
    request.secret.is_some() && request.expiration_seconds == LIFETIME_SECONDS
}

/// Returns the token in a Secret; `None` if it has none that decodes.
pub(crate) fn held(secret: &Value) -> Option<String> {
    let bytes = STANDARD.decode(secret["data"]["token"].as_str()?).ok()?;
    String::from_utf8(bytes).ok()
}

/// Puts a token into the Secret, unless it has a valid one signed by the current key.
pub(super) fn fill(storage: &Storage, secret: &mut Value) -> Result<(), Status> {
    if secret["type"] != TYPE || secret["immutable"] == true {
        return Ok(());
    }
    let noted = |name: &str| meta::annotation(secret, &format!("kubernetes.io/service-account.{name}"));
    let namespace = meta::namespace(secret);
    let account = noted("name");
    // An unreadable account gets no token.
    let known = storage.peek("", "serviceaccounts", namespace, account);
    if known.is_none_or(|known| meta::uid(&known) != noted("uid")) {
        return Ok(());
    }
    let request = Request {
        namespace: namespace.to_owned(),
        service_account: account.to_owned(),
        service_account_uid: noted("uid").to_owned(),
        expiration_seconds: LIFETIME_SECONDS,
        secret: Some((meta::name(secret).to_owned(), meta::uid(secret).to_owned())),
        ..Request::default()
    };
    let tokens = storage.tokens();
    let now = meta::now();
    // A token that does not verify is of no use, so it is replaced.
    let held = held(secret).and_then(|held| tokens.verify(&held, now).ok());
    let held = held.filter(|held| {
        held.request.service_account_uid == request.service_account_uid
            && held.request.secret == request.secret
    });
    let issued = match held {
        Some(held) if tokens.signs_with(&held.key_id) => return Ok(()),
        // The successor has the same ID, so the old token works until its key is retired.
        Some(held) if is_of_secret(&held.request) => tokens.reissue(&held, now),
        _ => tokens.issue(&request, now),
    };
    let (token, _) = issued.map_err(Status::internal)?;
    meta::child(secret, "data").insert("token".into(), json!(STANDARD.encode(token)));
    Ok(())
}
