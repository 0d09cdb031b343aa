//! Builds the URLs of rewrites, redirects and subrequests.

use http::{Uri, uri::PathAndQuery};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC};
use skiff_formats::pattern::{Captures, Steps};

use super::{Facts, Text};
use crate::{
    PathRewrite, Redirect, Route, Template,
    downstream::OpenRequest,
    model::Piece,
    path::{self, Reading},
    peer::{default_port, scheme},
    refusal::Refusal,
};

/// The characters to encode in a path. `%` is not among them, because the strict reading keeps `%25` and
/// `%2F` encoded.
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
///
/// Fails if the result is too long, or does not fit into the client's memory; see [`Text::push`].
pub(super) fn expand<'a>(
    request: &'a OpenRequest,
    template: &Template,
    facts: &Facts,
    captures: Option<&Captures<'_>>,
) -> Result<Text<'a>, Refusal> {
    let mut text = Text::new(request);
    for piece in &template.0 {
        match piece {
            Piece::Text(literal) => text.push(literal),
            Piece::Capture(number) => {
                let capture = captures.and_then(|captures| captures.get(*number));
                let set = if text.contains(&b'?') { IN_QUERY } else { IN_PATH };
                text.push_encoded(capture.unwrap_or_default(), set)
            }
            Piece::Scheme => text.push(scheme(facts.origin.is_https)),
            Piece::Host => text.push(&*facts.host()),
            Piece::Authority => text.push(facts.authority()),
            Piece::Port => text.push(facts.origin.port(&facts.authority).to_string()),
            Piece::Target => text.push(facts.target()),
            Piece::EscapedTarget => text.push_encoded(facts.target().as_bytes(), COMPONENT),
            Piece::Path => text.push(facts.uri.path()),
            Piece::Query => text.push(facts.uri.query().unwrap_or_default()),
            Piece::QuestionMark => text.push(facts.uri.query().map_or("", |_| "?")),
            Piece::Method => text.push(facts.method.as_str()),
            Piece::Client => text.push(facts.origin.ip.to_string()),
        }?;
    }
    Ok(text)
}

/// Fills in a template with the captures of the route's own pattern, if it has one.
pub(super) fn expand_for<'a>(
    request: &'a OpenRequest,
    route: &Route,
    template: &Template,
    facts: &Facts,
) -> Result<Text<'a>, Refusal> {
    let path = path::read(facts.uri.path(), Reading::Strict);
    let captures = route
        .pattern()
        .and_then(|pattern| pattern.captures(&path, &Steps::default()));
    expand(request, template, facts, captures.as_ref())
}

/// Returns the part of the request's path that follows the route's prefix. It is empty, or starts with a
/// slash.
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
pub(super) fn rewrite<'a>(
    request: &'a OpenRequest,
    rewrite: &PathRewrite,
    route: &Route,
    facts: &Facts,
) -> Result<Text<'a>, Refusal> {
    let mut text = Text::new(request);
    match rewrite {
        PathRewrite::Full(path) => text.push_encoded(path.as_bytes(), IN_PATH)?,
        PathRewrite::Prefix(prefix) => {
            text.push_encoded(prefix.trim_end_matches('/').as_bytes(), IN_PATH)?;
            text.push(below_prefix(route, facts))?;
        }
        PathRewrite::Captures(pattern, template) => {
            // As in nginx, the captures have merged slashes, so that `/app//a` does not become `//a`.
            let normalized = path::normalize(facts.uri.path()).ok_or(Refusal::InvalidPath)?;
            match pattern.captures(&path::read(&normalized, Reading::Strict), &Steps::default()) {
                Some(captures) => text = expand(request, template, facts, Some(&captures))?,
                // Passing the path on unchanged would expose the paths that the rewrite hides.
                None => return Err(Refusal::NoRoute),
            }
        }
    }
    // `/files(.*)` to `/public/$1` must not turn `/files../secret` into `/public/../secret`.
    let path = text.split(|byte| *byte == b'?').next().unwrap_or_default();
    if str::from_utf8(path).ok().is_none_or(path::has_parent) {
        return Err(Refusal::InvalidPath);
    }
    if !text.starts_with(b"/") && !is_redirect(rewrite) {
        text.prepend("/")?;
    }
    // As in nginx, a final `?` drops the client's query.
    if text.ends_with(b"?") {
        text.pop();
    } else if let Some(query) = facts.uri.query() {
        let separator = if text.contains(&b'?') { "&" } else { "?" };
        text.push(separator)?;
        text.push(query)?;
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
pub(super) fn absolute<'a>(
    request: &'a OpenRequest,
    is_https: bool,
    host: &str,
    port: Option<u16>,
    target: impl AsRef<[u8]>,
) -> Result<Text<'a>, Refusal> {
    let mut text = Text::concat(request, &[scheme(is_https), "://", host])?;
    if let Some(port) = port.filter(|port| *port != default_port(is_https)) {
        text.push(format!(":{port}"))?;
    }
    text.push(target)?;
    Ok(text)
}

/// Returns the `Location` of a redirect. `is_direct` is false if a trusted proxy has changed the scheme, and
/// so the port.
pub(super) fn location<'a>(
    request: &'a OpenRequest,
    redirect: &Redirect,
    route: &Route,
    facts: &Facts,
    is_direct: bool,
) -> Result<Text<'a>, Refusal> {
    let target = match &redirect.path {
        Some(path) => rewrite(request, path, route, facts)?,
        None => Text::concat(request, &[facts.target()])?,
    };
    let kept_port = if is_direct {
        Some(facts.port)
    } else {
        facts.named_port()
    };
    let port = match redirect.https {
        Some(_) => redirect.port,
        None => redirect.port.or(kept_port),
    };
    absolute(
        request,
        redirect.https.unwrap_or(facts.origin.is_https),
        redirect.host.as_deref().unwrap_or(&facts.host()),
        port,
        &*target,
    )
}
