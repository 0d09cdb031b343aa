//! Rewrites the links of a proxied page and its redirects, so that they lead through the proxy again.

use std::sync::LazyLock;

use http::{HeaderValue, Response, header};
use http_body_util::{BodyExt as _, Limited};
use regex::bytes::{Captures, Regex};

use crate::{response::Body, status::Status};

/// The largest page that is rewritten.
const MAX_PAGE: usize = 16 << 20;

/// A comment, a script's start tag and content (groups 1 and 2), or another start tag (group 3).
static MARKUP: LazyLock<Regex> = LazyLock::new(|| {
    let inside = r#"(?:[^>"']|"[^"]*"|'[^']*')*>"#;
    Regex::new(&format!(
        r"(?is-u)<!--.*?-->|(<script\b{inside})(.*?</script)|(<[a-z]{inside})"
    ))
    .expect("the pattern is valid")
});

/// An attribute: its name, the equals sign, and its value with any quotes.
static ATTRIBUTE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?s-u)([^\s=<>"']+)(\s*=\s*)("[^"]*"|'[^']*'|[^\s>]*)"#).expect("the pattern is valid")
});

const URL_ATTRIBUTES: [&str; 12] = [
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "src",
];

/// Maps the URLs of a backend to paths of the API.
pub(super) struct Links<'a> {
    /// The path of the proxy subresource.
    pub(super) prefix: &'a str,
    /// The `Host` that the backend was sent.
    pub(super) host: &'a str,
}

impl Links<'_> {
    /// Rewrites `Location`, and the body if it is uncompressed HTML.
    pub(super) async fn rewrite(&self, mut response: Response<Body>) -> Result<Response<Body>, Status> {
        let headers = response.headers_mut();
        let location = headers
            .get(header::LOCATION)
            .and_then(|url| self.url(url.as_bytes()));
        if let Some(location) = location.and_then(|url| HeaderValue::from_bytes(&url).ok()) {
            headers.insert(header::LOCATION, location);
        }
        let is_html = headers
            .get(header::CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
        if !is_html
            || headers.contains_key(header::CONTENT_ENCODING)
            || response.status() != http::StatusCode::OK
        {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let page = Limited::new(body, MAX_PAGE).collect().await;
        let page = page.map_err(|error| {
            Status::new(
                502,
                "InternalError",
                format!("read the page from {}: {error}", self.host),
            )
        })?;
        head.headers.remove(header::CONTENT_LENGTH);
        Ok(Response::from_parts(
            head,
            Body::full(self.page(&page.to_bytes())),
        ))
    }

    fn page(&self, html: &[u8]) -> Vec<u8> {
        let rewritten = MARKUP.replace_all(html, |found: &Captures<'_>| {
            match (found.get(1).or(found.get(3)), found.get(2)) {
                (Some(tag), script) => [
                    self.tag(tag.as_bytes()).as_slice(),
                    script.map_or(&[][..], |script| script.as_bytes()),
                ]
                .concat(),
                (None, _) => found[0].to_vec(),
            }
        });
        rewritten.into_owned()
    }

    fn tag(&self, tag: &[u8]) -> Vec<u8> {
        let rewritten = ATTRIBUTE.replace_all(tag, |found: &Captures<'_>| {
            let (quote, value) =
                found[3].split_at(usize::from(matches!(found[3].first(), Some(b'"' | b'\''))));
            let is_url = URL_ATTRIBUTES
                .iter()
                .any(|name| found[1].eq_ignore_ascii_case(name.as_bytes()));
            match self.url(value).filter(|_| is_url) {
                Some(url) => [&found[1], &found[2], quote, &url].concat(),
                None => found[0].to_vec(),
            }
        });
        rewritten.into_owned()
    }

    /// The path for a URL that is absolute on the backend. Relative ones and those of other hosts need none.
    fn url(&self, url: &[u8]) -> Option<Vec<u8>> {
        let on_host = |scheme: &str| {
            url.strip_prefix(scheme.as_bytes())?
                .strip_prefix(self.host.as_bytes())
        };
        let path = ["http://", "https://"]
            .into_iter()
            .find_map(on_host)
            .unwrap_or(url);
        let is_absolute = path.starts_with(b"/") && !path.starts_with(b"//");
        // The client chose the prefix, and it must not end the attribute.
        let prefix = self
            .prefix
            .replace('"', "%22")
            .replace('\'', "%27")
            .replace('>', "%3E");
        (is_absolute && !path.starts_with(self.prefix.as_bytes())).then(|| [prefix.as_bytes(), path].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_links_to_the_backend_are_rewritten() {
        let links = Links {
            prefix: "/proxy",
            host: "web:80",
        };
        let page = |html: &str| String::from_utf8(links.page(html.as_bytes())).unwrap();
        assert_eq!(
            page(
                r#"<a title="a>b" HREF="/a">x</a><img src=/b><form action='http://web:80/c'><script src="/d"></script>"#
            ),
            r#"<a title="a>b" HREF="/proxy/a">x</a><img src=/proxy/b><form action='/proxy/c'><script src="/proxy/d"></script>"#
        );
        let kept = r#"<a href="a" title="/a href=/b"><a href="//other/a"><a href="/proxy/a">href="/a"<!-- <a href="/a"> --><script>"<a href=/a>"</script>"#;
        assert_eq!(page(kept), kept);
    }
}
