//! Rewrites the links of a proxied page and its redirects, so that they lead through the proxy again.
//!
//! A tenant chooses the page and the prefix, and a proxy request takes no flow control seat. So a page is
//! rewritten as it passes, and at most the start of one tag is held back.

use std::sync::LazyLock;

use bytes::{Buf as _, Bytes};
use futures::stream;
use http::{HeaderValue, Response, header};
use http_body_util::BodyExt as _;
use regex::bytes::{Captures, Regex};

use crate::response::Body;

/// The most bytes of a tag that are held back. Attributes that start later in the tag are not rewritten.
const MAX_TAG: usize = 16 << 10;
/// Output is passed on once it is this long.
const CHUNK: usize = 32 << 10;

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
pub(super) struct Links {
    /// The path of the proxy subresource, as the client sent it.
    prefix: String,
    /// `prefix` with the characters that would end an attribute percent-encoded.
    escaped_prefix: String,
    /// The `Host` that the backend was sent.
    host: String,
}

impl Links {
    pub(super) fn new(prefix: &str, host: String) -> Self {
        Self {
            prefix: prefix.to_owned(),
            escaped_prefix: prefix
                .replace('"', "%22")
                .replace('\'', "%27")
                .replace('>', "%3E"),
            host,
        }
    }

    /// Rewrites `Location`, and the body if it is uncompressed HTML.
    pub(super) fn rewrite(self, mut response: Response<Body>) -> Response<Body> {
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
            return response;
        }
        response.headers_mut().remove(header::CONTENT_LENGTH);
        let page = Page {
            links: self,
            state: State::Text,
            tag: Vec::new(),
        };
        response.map(|body| page.rewrite(body))
    }

    fn tag(&self, tag: &[u8]) -> Vec<u8> {
        // Browsers ignore a repeated attribute, and each one would grow by the prefix.
        let mut is_seen = [false; URL_ATTRIBUTES.len()];
        let rewritten = ATTRIBUTE.replace_all(tag, |found: &Captures<'_>| {
            let (quote, value) =
                found[3].split_at(usize::from(matches!(found[3].first(), Some(b'"' | b'\''))));
            let is_named = |name: &&str| found[1].eq_ignore_ascii_case(name.as_bytes());
            if let Some(index) = URL_ATTRIBUTES.iter().position(is_named)
                && !is_seen[index]
            {
                is_seen[index] = true;
                if let Some(url) = self.url(value) {
                    return [&found[1], &found[2], quote, &url].concat();
                }
            }
            found[0].to_vec()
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
        (is_absolute && !path.starts_with(self.prefix.as_bytes()))
            .then(|| [self.escaped_prefix.as_bytes(), path].concat())
    }
}

/// A position in an HTML page.
#[derive(Clone, Copy)]
enum State {
    Text,
    /// After a `<` that may begin a start tag or a comment.
    Opening,
    Tag {
        /// The quote that the current value began with.
        quote: Option<u8>,
        /// Whether only white space has followed an equals sign.
        expects_value: bool,
        is_script: bool,
    },
    /// Inside a comment or script. The last `matched` bytes of the page are the start of `end`.
    Verbatim {
        end: &'static [u8],
        matched: usize,
    },
}

/// Rewrites one page, byte by byte.
struct Page {
    links: Links,
    state: State,
    /// The current tag so far; empty again once it has reached [`MAX_TAG`].
    tag: Vec<u8>,
}

impl Page {
    fn rewrite(self, body: Body) -> Body {
        let chunks = stream::try_unfold(
            (self, Some(body), Bytes::new()),
            |(mut page, body, mut input)| async {
                let (Some(mut body), mut output) = (body, Vec::new()) else {
                    return Ok(None);
                };
                while output.is_empty() {
                    if input.is_empty() {
                        let Some(frame) = body.frame().await else {
                            let rest = std::mem::take(&mut page.tag);
                            return Ok(Some((rest.into(), (page, None, input))));
                        };
                        input = frame?.into_data().unwrap_or_default();
                    }
                    while !input.is_empty() && output.len() < CHUNK {
                        page.push(input.get_u8(), &mut output);
                    }
                }
                Ok(Some((output.into(), (page, Some(body), input))))
            },
        );
        Body::Rewritten(Box::pin(chunks))
    }

    fn push(&mut self, byte: u8, output: &mut Vec<u8>) {
        match self.state {
            State::Text if byte == b'<' => {
                self.tag.push(byte);
                self.state = State::Opening;
            }
            State::Text => output.push(byte),
            State::Opening => self.push_opening(byte, output),
            State::Tag {
                quote,
                expects_value,
                mut is_script,
            } => {
                if self.tag.eq_ignore_ascii_case(b"<script") {
                    is_script = byte.is_ascii_whitespace() || matches!(byte, b'>' | b'/');
                }
                if self.tag.is_empty() {
                    output.push(byte);
                } else {
                    self.tag.push(byte);
                }
                let has_ended = byte == b'>' && quote.is_none();
                if has_ended || self.tag.len() >= MAX_TAG {
                    output.extend(self.links.tag(&self.tag));
                    self.tag.clear();
                }
                let quote = match quote {
                    Some(open) => (byte != open).then_some(open),
                    None => (expects_value && matches!(byte, b'"' | b'\'')).then_some(byte),
                };
                let expects_value = byte == b'=' || expects_value && byte.is_ascii_whitespace();
                self.state = match (has_ended, is_script) {
                    (true, true) => State::Verbatim {
                        end: b"</script",
                        matched: 0,
                    },
                    (true, false) => State::Text,
                    (false, _) => State::Tag {
                        quote,
                        expects_value,
                        is_script,
                    },
                };
            }
            State::Verbatim { end, matched } => {
                output.push(byte);
                let byte = byte.to_ascii_lowercase();
                // The new match is the longest start of `end` that the text ends with.
                let continues = |kept: &usize| end[*kept] == byte && end[..matched].ends_with(&end[..*kept]);
                let matched = (0..=matched).rev().find(continues).map_or(0, |kept| kept + 1);
                self.state = if matched == end.len() {
                    State::Text
                } else {
                    State::Verbatim { end, matched }
                };
            }
        }
    }

    fn push_opening(&mut self, byte: u8, output: &mut Vec<u8>) {
        match (self.tag.as_slice(), byte) {
            (b"<", b'a'..=b'z' | b'A'..=b'Z') => {
                self.tag.push(byte);
                self.state = State::Tag {
                    quote: None,
                    expects_value: false,
                    is_script: false,
                };
            }
            (b"<", b'!') | (b"<!", b'-') => self.tag.push(byte),
            (opening, _) => {
                self.state = match (opening, byte) {
                    (b"<!-", b'-') => State::Verbatim {
                        end: b"-->",
                        matched: 0,
                    },
                    _ => State::Text,
                };
                output.append(&mut self.tag);
                self.push(byte, output);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    fn rewritten(prefix: &str, input: Body) -> Body {
        let response = Response::builder()
            .header(header::CONTENT_TYPE, "text/html")
            .body(input);
        Links::new(prefix, "web:80".into())
            .rewrite(response.unwrap())
            .into_body()
    }

    /// Rewrites a page that arrives whole, and checks that it is the same when it arrives byte by byte.
    fn page(html: &str) -> String {
        let bytes: Vec<_> = html.bytes().map(|byte| Bytes::from(vec![byte])).collect();
        let [whole, split] = [Body::full(html.to_owned()), Body::stream(stream::iter(bytes))].map(|input| {
            rewritten("/proxy", input)
                .collect()
                .now_or_never()
                .unwrap()
                .unwrap()
                .to_bytes()
        });
        assert_eq!(whole, split);
        String::from_utf8(whole.into()).unwrap()
    }

    #[test]
    fn only_absolute_links_to_the_backend_are_rewritten() {
        assert_eq!(
            page(
                r#"<a title="a>b" HREF="/a">x</a><img src=/b><form action='http://web:80/c'><script src="/d"></script>"#
            ),
            r#"<a title="a>b" HREF="/proxy/a">x</a><img src=/proxy/b><form action='/proxy/c'><script src="/proxy/d"></script>"#
        );
        let kept = r#"<a href="a" title="/a href=/b"><a href="//other/a"><a href="/proxy/a">href="/a"<!-- <a href="/a"> --><script>"<a href=/a>"</script>"#;
        assert_eq!(page(kept), kept);
    }

    #[test]
    fn rewriting_resumes_after_any_markup_and_loses_no_byte() {
        let long = format!(r#"<img src="data:{}<a href=/b>">"#, "x".repeat(2 * MAX_TAG));
        for before in [
            "<!DOCTYPE html>",
            "<!-- a --->",
            "<SCRIPT>a<</SCRIPT>",
            "<scripts>",
            "<p it's>",
            "1 <",
            &long,
        ] {
            assert_eq!(
                page(&format!("{before}<a href=/a><b c")),
                format!("{before}<a href=/proxy/a><b c")
            );
        }
    }

    #[test]
    fn an_endless_page_with_a_long_prefix_passes_in_small_pieces() {
        let tags = Bytes::from(format!("<a{}>", " src=/".repeat(2000)).repeat(100));
        let input = Body::stream(stream::repeat(tags));
        let pieces = rewritten(&"/p".repeat(4000), input).into_data_stream().take(20);
        let pieces: Vec<_> = pieces.collect().now_or_never().unwrap();
        assert_eq!(pieces.len(), 20);
        assert!(pieces.into_iter().all(|piece| piece.unwrap().len() < 2 * CHUNK));
    }
}
