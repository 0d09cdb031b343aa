//! Applies the filters of a rule, in three passes: answers, the request, the response.

use http::{
    HeaderMap, Response, StatusCode,
    header::{COOKIE, HOST, LOCATION, REFRESH, SET_COOKIE, VARY},
    request::Parts,
};

use super::{ACME_PREFIX, Answer, Exchange, Facts, ResponseBody, Text, cors, redirects, url};
use crate::{
    Filter, HeaderEdits,
    backend::Group,
    downstream::OpenRequest,
    headers::{self, OwnNames},
    path,
    refusal::Refusal,
    routing::{Choice, Target},
};

/// Runs the filters that can answer a request, and returns the first answer as `Err`.
pub(super) fn answer(exchange: &mut Exchange, facts: &Facts, head: &Parts) -> Result<(), Answer> {
    let route = &exchange.target.route;
    let request = &exchange.request;
    let client = request.client();
    let on_this_host = |target: &str| {
        url::absolute(
            request,
            facts.origin.is_https,
            &facts.host(),
            facts.named_port(),
            target,
        )
    };
    for filter in exchange.target.filters(exchange.choice) {
        let (status, location) = match filter {
            Filter::Respond(status) => return Err(Refusal::Misconfigured(*status).into()),
            Filter::Cors(cors) => {
                let is_preflight = cors::is_preflight(cors, head);
                exchange.cors = cors::headers(cors, &head.headers, is_preflight);
                if is_preflight {
                    return Err(Answer::empty(StatusCode::NO_CONTENT));
                }
                continue;
            }
            Filter::Redirect(redirect) => {
                let is_direct = facts.origin.is_https == client.session.get().is_some();
                (
                    redirect.status,
                    url::location(request, redirect, route, facts, is_direct)?,
                )
            }
            Filter::RedirectTo(status, template) => {
                (*status, url::expand_for(request, route, template, facts)?)
            }
            Filter::RedirectRoot(path) if facts.uri.path() == "/" => (StatusCode::FOUND, on_this_host(path)?),
            Filter::RedirectToSlash if url::below_prefix(route, facts).is_empty() => {
                let target = url::target(format!("{}/", facts.uri.path()), facts.uri.query())?.to_string();
                (StatusCode::MOVED_PERMANENTLY, on_this_host(&target)?)
            }
            Filter::RewritePath(rewrite) if url::is_redirect(rewrite) => {
                (StatusCode::FOUND, url::rewrite(request, rewrite, route, facts)?)
            }
            Filter::RequireHttps(redirect) if !facts.origin.is_https && !is_challenge(facts.uri.path()) => {
                let (status, given_port) = redirect.status_and_port(&facts.method);
                // A client that named another port came through a forwarded one.
                let https_port = client.proxy().ports.ingress_ports.load().https;
                let is_direct = facts.named_port() == Some(facts.port);
                let port = given_port.or(if is_direct { https_port } else { None });
                (
                    status,
                    url::absolute(request, true, &facts.host(), port, facts.target())?,
                )
            }
            _ => continue,
        };
        return Err(Answer::redirect(status, location));
    }
    Ok(())
}

fn is_challenge(path: &str) -> bool {
    path.starts_with(ACME_PREFIX) && !path::has_parent(path)
}

pub(super) fn edit_request(
    request: &OpenRequest,
    target: &Target,
    choice: Option<Choice>,
    facts: &Facts,
    head: &mut Parts,
) -> Result<(), Refusal> {
    for filter in target.filters(choice) {
        match filter {
            Filter::RequestHeaders(edits) => {
                for (name, value) in edits.set.iter().chain(&edits.add) {
                    // The connection to the backend gets a copy.
                    request.reserve_memory(name.as_str().len() + value.len())?;
                    OwnNames::add(head, name);
                }
                edit(&mut head.headers, edits);
            }
            Filter::RewriteHost(host) => {
                head.headers.insert(HOST, host.clone());
            }
            Filter::RewritePath(rewrite) => {
                head.uri = url::rewrite(request, rewrite, &target.route, facts)?.into_target()?;
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn edit_response(
    exchange: &Exchange,
    facts: &Facts,
    response: &mut Response<ResponseBody>,
) -> Result<(), Refusal> {
    let rule = exchange.rule();
    let status = response.status();
    let headers = response.headers_mut();
    for filter in exchange.target.filters(exchange.choice) {
        match filter {
            Filter::ResponseHeaders(edits) => edit(headers, edits),
            Filter::CorrectRedirects(from, to)
                if headers.contains_key(LOCATION) || headers.contains_key(REFRESH) =>
            {
                let expand = |template| url::expand(&exchange.request, template, facts, None);
                match expand(from) {
                    // No header is so long that it could start with this text.
                    Err(Refusal::PathTooLong) => {}
                    from => redirects::correct(headers, &from?, |before, rest| {
                        let mut text = Text::new(&exchange.request);
                        for part in [before, &expand(to)?, rest] {
                            text.push(part)?;
                        }
                        Ok(text.into_value())
                    })?,
                }
            }
            Filter::Cors(cors) if !cors.is_nginx => cors::remove_grants(headers),
            _ => {}
        }
    }
    for (name, value) in &exchange.cors {
        match *name {
            VARY => {
                headers.append(name, value.clone());
            }
            _ => {
                headers.insert(name, value.clone());
            }
        }
    }
    if let Some(auth) = rule.guards.as_ref().and_then(|guards| guards.external.as_ref())
        && (auth.always_set_cookie || status.as_u16() < 400)
    {
        headers.extend(exchange.cookies.iter().map(|cookie| (SET_COOKIE, cookie.clone())));
    }
    if let (Some(affinity), Some(held), Some(choice)) = (&rule.affinity, &exchange.held, exchange.choice)
        && let Some(endpoint) = held.endpoint()
        && choice.endpoint != Some(endpoint)
    {
        let secure = if facts.origin.is_https && !affinity.attributes.contains("; Secure") {
            "; Secure"
        } else {
            ""
        };
        let cookie = format!(
            "{}={}{}{secure}",
            affinity.cookie,
            Group::token(endpoint),
            affinity.attributes
        );
        headers.extend(
            cookie
                .into_bytes()
                .try_into()
                .ok()
                .map(|cookie| (SET_COOKIE, cookie)),
        );
    }
    Ok(())
}

fn edit(headers: &mut HeaderMap, edits: &HeaderEdits) {
    let is_free = |name| !HeaderEdits::is_reserved(name);
    for name in edits.remove.iter().filter(|name| is_free(name) && **name != HOST) {
        headers::remove_spellings(headers, name);
    }
    let set = edits.set.iter().filter(|(name, _)| is_free(name));
    for (name, _) in set.clone() {
        headers::remove_spellings(headers, name);
    }
    for (name, value) in set {
        headers.insert(name, value.clone());
    }
    for (name, value) in edits
        .add
        .iter()
        .filter(|(name, _)| is_free(name) && *name != HOST)
    {
        headers.append(name, value.clone());
        match *name {
            SET_COOKIE => {}
            COOKIE => headers::join_cookies(headers),
            _ => headers::join(headers, name.clone(), b","),
        }
    }
}
