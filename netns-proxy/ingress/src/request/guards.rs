//! Enforces the access rules of a route.

use std::{net::IpAddr, time::Instant};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{
    HeaderMap, Method,
    header::{AUTHORIZATION, WWW_AUTHENTICATE},
    request::Parts,
};
use ipnet::IpNet;

use super::{ACME_PREFIX, Answer, Exchange, Facts, external_auth};
use crate::{
    BasicAuth, Config, Guards, Rule,
    backend::RequestBody,
    headers::{self, OwnNames},
    peer::is_in,
    refusal::Refusal,
};

/// Applies the address rules, and returns whether the client has still to authenticate.
pub(super) fn check_address(guards: &Guards, client: IpAddr, config: &Config) -> Result<bool, Refusal> {
    if guards.is_closed {
        return Err(Refusal::Forbidden);
    }
    let has_login = guards.basic.is_some() || guards.external.is_some();
    let is_shared = config.shared_address == Some(client);
    let allows = |range: &IpNet| {
        range.contains(&client) && (!is_shared || [0, range.max_prefix_len()].contains(&range.prefix_len()))
    };
    match guards.allow.as_ref().map(|ranges| ranges.iter().any(allows)) {
        _ if is_in(&guards.deny, client) => Err(Refusal::Denied),
        None | Some(false) if is_shared && !guards.deny.is_empty() => Err(Refusal::Denied),
        Some(false) if !(guards.satisfy_any && has_login) => Err(Refusal::Denied),
        Some(true) if guards.satisfy_any => Ok(false),
        _ => Ok(has_login),
    }
}

/// Applies the address rules and rate limits, and returns whether the client has still to authenticate.
pub(super) fn admit(exchange: &mut Exchange, client: IpAddr) -> Result<bool, Refusal> {
    let route = &exchange.target.route;
    let Some(guards) = &route.rule.guards else {
        return Ok(false);
    };
    let must_authenticate = check_address(guards, client, &exchange.worker().proxy.config)?;
    exchange.slot = exchange.worker().proxy.rate_limiter.admit(
        &route.owner,
        &guards.rate_limits,
        client,
        Instant::now(),
    )?;
    Ok(must_authenticate)
}

/// Whether a request needs no login, because a certificate authority could have sent it. Only the exact form
/// of RFC 8555, section 8.3 counts: a token has no character by which a backend could read the path as
/// another.
pub(super) fn is_exempt(rule: &Rule, facts: &Facts) -> bool {
    // Under `satisfy_any`, a login is due because the client's address is not allowed.
    let replaces_address = |guards: &Guards| guards.satisfy_any && guards.allow.is_some();
    let is_token_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_token = |token: &str| !token.is_empty() && token.bytes().all(is_token_byte);
    rule.admits_challenges
        && !rule.guards.as_deref().is_some_and(replaces_address)
        && matches!(facts.method, Method::GET | Method::HEAD)
        && !facts.is_upgrade
        && facts.target().strip_prefix(ACME_PREFIX).is_some_and(is_token)
}

/// Authenticates the client if `is_due`. In any case, the backend gets no password, and identity headers only
/// from the authentication server.
pub(super) async fn authenticate(
    exchange: &mut Exchange,
    mut is_due: bool,
    facts: &Facts,
    head: &mut Parts,
    body: &mut RequestBody,
) -> Result<(), Answer> {
    let Some(guards) = exchange.rule().guards.clone() else {
        return Ok(());
    };
    let mut challenge = None;
    if is_due && let Some(basic) = &guards.basic {
        if has_password(basic, &head.headers, exchange.target.route.namespace()).await {
            is_due = !guards.satisfy_any;
        } else if guards.satisfy_any && guards.external.is_some() {
            challenge = Some((WWW_AUTHENTICATE, basic.challenge.clone()));
        } else {
            return Err(Answer::from(Refusal::Unauthorized).with(WWW_AUTHENTICATE, basic.challenge.clone()));
        }
    }
    let mut granted = HeaderMap::new();
    if is_due && let Some(external) = &guards.external {
        granted = external_auth::ask(exchange, external, facts, head)
            .await
            .map_err(|mut answer| {
                answer.headers.splice(..0, challenge);
                answer
            })?;
    }
    if guards.basic.is_some() {
        head.headers.remove(AUTHORIZATION);
    }
    let names = guards
        .external
        .iter()
        .flat_map(|external| &external.response_headers);
    for name in names.clone() {
        headers::remove_spellings(&mut head.headers, name);
        body.drop_trailers();
    }
    for name in names {
        if let Some(value) = headers::joined(&granted, name, b", ").filter(|value| !value.is_empty()) {
            head.headers.insert(name, headers::value(value));
            OwnNames::add(head, name);
        }
    }
    Ok(())
}

async fn has_password(basic: &BasicAuth, headers: &HeaderMap, namespace: &str) -> bool {
    let credentials = || {
        let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let mut user = BASE64_STANDARD.decode(encoded.trim()).ok()?;
        let password = user.split_off(user.iter().position(|byte| *byte == b':')? + 1);
        user.pop();
        Some((user, password))
    };
    match credentials() {
        Some((user, password)) => basic.passwords.verify(&user, password, namespace).await,
        None => false,
    }
}
