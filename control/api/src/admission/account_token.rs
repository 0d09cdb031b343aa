//! Fills a Secret that is annotated with a ServiceAccount with a token of that account (Kubernetes, "Manually create a long-lived
//! API token for a ServiceAccount").

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use skiff_auth::token::Request;

use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// Effectively unlimited: such a token ends with its Secret, its account or its signing key.
const LIFETIME_SECONDS: i64 = 1 << 32;

/// Puts a token into the Secret, unless it has a valid one signed by the current key.
pub(super) fn fill(storage: &Storage, secret: &mut Value) -> Result<(), Status> {
    if secret["type"] != "kubernetes.io/service-account-token" || secret["immutable"] == true {
        return Ok(());
    }
    let noted = |what: &str| {
        let key = format!("kubernetes.io/service-account.{what}");
        secret["metadata"]["annotations"][key]
            .as_str()
            .unwrap_or_default()
    };
    let (namespace, account) = (meta::namespace(secret), noted("name"));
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
    let (tokens, now) = (storage.tokens(), meta::now());
    let is_good = |token: Vec<u8>| {
        let verified = tokens.verify(std::str::from_utf8(&token).ok()?, now).ok()?;
        let is_same = verified.request.service_account_uid == request.service_account_uid
            && verified.request.secret == request.secret;
        (is_same && tokens.signs_with(&verified.key_id)).then_some(())
    };
    let held = secret["data"]["token"].as_str();
    if held
        .and_then(|held| STANDARD.decode(held).ok())
        .and_then(is_good)
        .is_none()
    {
        let (token, _) = tokens.issue(&request, now).map_err(Status::internal)?;
        meta::child(secret, "data").insert("token".into(), json!(STANDARD.encode(token)));
    }
    Ok(())
}
