//! Builds the URLs of rewrites, redirects and subrequests.

use http::{Uri, uri::PathAndQuery};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use skiff_formats::pattern::{Captures, Steps};

use super::Facts;
use crate::{
    PathRewrite, Redirect, Route, Template,
    model::Piece,
    path::{self, Reading},
    peer::{default_port, scheme},
    refusal::Refusal,
};

/// The characters to encode in a path. `%` is not among them, because the strict reading keeps `%25` and `%2F` encoded.
const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'`')
    .add(b'\\')
    .add(b'^')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const IN_QUERY: &AsciiSet = &IN_PATH.add(b'&').add(b'+').add(b';').add(b'=');
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Returns a request target in origin form.
pub(super) fn target(mut path: String, query: Option<&str>) -> Result<Uri, Refusal> {
    path.extend(query.into_iter().flat_map(|query| ["?", query]));
    Ok(PathAndQuery::try_from(path)
        .map_err(|_| Refusal::InvalidPath)?
        .into())
}

/// Fills in a template. Captures are encoded, so that they stay inside the path or the parameter.
pub(super) fn expand(template: &Template, facts: &Facts, captures: Option<&Captures<'_>>) -> String {
    let mut text = String::new();
    for piece in &template.0 {
        match piece {
            Piece::Text(literal) => text += literal,
            Piece::Capture(number) => {
                let capture = captures.and_then(|captures| captures.get(*number));
                let set = if text.contains('?') { IN_QUERY } else { IN_PATH };
                text.extend(percent_encode(capture.unwrap_or_default(), set));
            }
            Piece::Scheme => text += scheme(facts.origin.is_https),
            Piece::Host => text += &facts.host(),
            Piece::Authority => text += facts.authority(),
            Piece::Port => text += &facts.origin.port(&facts.authority).to_string(),
            Piece::Target => text += facts.target(),
            Piece::EscapedTarget => text.extend(percent_encode(facts.target().as_bytes(), COMPONENT)),
            Piece::Path => text += facts.uri.path(),
            Piece::Query => text += facts.uri.query().unwrap_or_default(),
            Piece::QuestionMark => text.extend(facts.uri.query().map(|_| '?')),
            Piece::Method => text += facts.method.as_str(),
            Piece::Client => text += &facts.origin.ip.to_string(),
        }
    }
    text
}

/// Fills in a template with the captures of the route's own pattern, if it has one.
pub(super) fn expand_for(route: &Route, template: &Template, facts: &Facts) -> String {
    let path = path::read(facts.uri.path(), Reading::Strict);
    let captures = route
        .pattern()
        .and_then(|pattern| pattern.captures(&path, &Steps::default()));
    expand(template, facts, captures.as_ref())
}

/// Returns the part of the request's path that follows the route's prefix. It is empty, or starts with a slash.
pub(super) fn below_prefix<'a>(route: &Route, facts: &'a Facts) -> &'a str {
    let depth = route
        .path
        .canonical()
        .0
        .iter()
        .filter(|byte| **byte == b'/')
        .count();
    let path = facts.uri.path();
    path.match_indices('/')
        .nth(depth)
        .map_or("", |(end, _)| &path[end..])
}

/// Returns the rewritten path with its query. Only a template can give a whole URL.
pub(super) fn rewrite(rewrite: &PathRewrite, route: &Route, facts: &Facts) -> Result<String, Refusal> {
    let original = facts.uri.path();
    let encode = |text: &str| percent_encode(text.as_bytes(), IN_PATH).to_string();
    let mut text = match rewrite {
        PathRewrite::Full(path) => encode(path),
        PathRewrite::Prefix(prefix) => encode(prefix.trim_end_matches('/')) + below_prefix(route, facts),
        PathRewrite::Captures(pattern, template) => {
            // As in nginx, the captures have merged slashes, so that `/app//a` does not become `//a`.
            let normalized = path::normalize(original).ok_or(Refusal::InvalidPath)?;
            match pattern.captures(&path::read(&normalized, Reading::Strict), &Steps::default()) {
                Some(captures) => expand(template, facts, Some(&captures)),
                // Passing the path on unchanged would expose the paths that the rewrite hides.
                None => return Err(Refusal::NoRoute),
            }
        }
    };
    // `/files(.*)` to `/public/$1` must not turn `/files../secret` into `/public/../secret`.
    if path::has_parent(text.split('?').next().unwrap_or_default()) {
        return Err(Refusal::InvalidPath);
    }
    if !text.starts_with('/') && !is_redirect(rewrite) {
        text.insert(0, '/');
    }
    // As in nginx, a final `?` drops the client's query.
    if text.ends_with('?') {
        text.pop();
    } else if let Some(query) = facts.uri.query() {
        text.extend([if text.contains('?') { "&" } else { "?" }, query]);
    }
    Ok(text)
}

/// Whether a rewrite is to a whole URL, which nginx answers with a redirect.
pub(super) fn is_redirect(rewrite: &PathRewrite) -> bool {
    let PathRewrite::Captures(_, Template(pieces)) = rewrite else {
        return false;
    };
    match &pieces[..] {
        [Piece::Text(start), Piece::Scheme, ..] if start.is_empty() => true,
        [Piece::Text(start), ..] => start.starts_with("http://") || start.starts_with("https://"),
        _ => false,
    }
}

/// Returns a URL, without the port if that is the scheme's.
pub(super) fn absolute(is_https: bool, host: &str, port: Option<u16>, target: &str) -> String {
    match port.filter(|port| *port != default_port(is_https)) {
        Some(port) => format!("{}://{host}:{port}{target}", scheme(is_https)),
        None => format!("{}://{host}{target}", scheme(is_https)),
    }
}

/// Returns the `Location` of a redirect. `is_direct` is false if a trusted proxy has changed the scheme, and so the port.
pub(super) fn location(
    redirect: &Redirect,
    route: &Route,
    facts: &Facts,
    is_direct: bool,
) -> Result<String, Refusal> {
    let target = match &redirect.path {
        Some(path) => rewrite(path, route, facts)?,
        None => facts.target().to_owned(),
    };
    let kept_port = if is_direct {
        Some(facts.port)
    } else {
        facts.named_port()
    };
    let port = redirect.port.or(kept_port.filter(|_| redirect.https.is_none()));
    Ok(absolute(
        redirect.https.unwrap_or(facts.origin.is_https),
        redirect.host.as_deref().unwrap_or(&facts.host()),
        port,
        &target,
    ))
}
