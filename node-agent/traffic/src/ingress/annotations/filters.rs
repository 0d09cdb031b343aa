//! Redirects, CORS and request headers.

use std::sync::Arc;

use http::{
    HeaderName, HeaderValue, StatusCode,
    uri::{Authority, PathAndQuery},
};
use skiff_ingress::{Cors, Filter, HeaderEdits, Template};

use super::reader::{Invalid, Reader, header_value, list, number, parsed, switch};

const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE: u32 = 1_728_000;

pub(super) fn read(reader: &mut Reader<'_>) -> Vec<Filter> {
    let host = |value| parsed::<Authority>("a host name")(value).and_then(|_| header_value(value));
    let prefix = |value| {
        Filter::RequestHeaders(HeaderEdits {
            set: vec![(HeaderName::from_static("x-forwarded-prefix"), value)],
            ..HeaderEdits::default()
        })
    };
    let filters = [
        reader
            .is_on("enable-cors")
            .then(|| Filter::Cors(Arc::new(cors(reader)))),
        redirect(reader, "temporal-redirect", StatusCode::FOUND),
        redirect(reader, "permanent-redirect", StatusCode::MOVED_PERMANENTLY),
        corrected_redirects(reader),
        reader.get("upstream-vhost", host).map(Filter::RewriteHost),
        reader.get("x-forwarded-prefix", header_value).map(prefix),
    ];
    filters.into_iter().flatten().collect()
}

pub(super) fn path(value: &str) -> Result<String, Invalid> {
    let is_path = value.starts_with('/') && value.len() > 1 && value.parse::<PathAndQuery>().is_ok();
    if !is_path {
        return Err(Invalid::Expected("a path below /"));
    }
    Ok(value.to_owned())
}

fn redirect(reader: &mut Reader<'_>, name: &str, default: StatusCode) -> Option<Filter> {
    let url = reader.get(name, |url| Ok(url.parse()?))?;
    let status = reader.get(&format!("{name}-code"), |code| match code.parse::<StatusCode>() {
        Ok(status) if (300..=308).contains(&status.as_u16()) => Ok(status),
        _ => Err(Invalid::Expected("a status from 300 to 308")),
    });
    Some(Filter::RedirectTo(status.unwrap_or(default), url))
}

/// Reads the replacement in the backend's redirects. Under ingress-nginx, `off` and `default` replace nothing
/// that a backend sends.
fn corrected_redirects(reader: &mut Reader<'_>) -> Option<Filter> {
    let mut text = |name| {
        let read = reader.get(name, |value| match value {
            "off" | "default" => Ok(None),
            _ if value.starts_with('~') => Err(Invalid::Expected("a text, not a regular expression")),
            _ => Ok(Some(value.parse::<Template>()?)),
        });
        read.flatten()
    };
    let from = text("proxy-redirect-from");
    let to = text("proxy-redirect-to");
    Some(Filter::CorrectRedirects(from?, to?))
}

/// Reads the CORS settings. The defaults are generous, so an invalid value allows nothing instead of the
/// default.
fn cors(reader: &mut Reader<'_>) -> Cors {
    let mut names = |name, default: Option<&'static str>| {
        if !reader.has(name) {
            return default.map(HeaderValue::from_static);
        }
        reader.get(name, |value| header_value(&value.replace(['\r', '\n'], " ")))
    };
    Cors {
        methods: names("cors-allow-methods", Some(CORS_METHODS)),
        headers: names("cors-allow-headers", Some(CORS_HEADERS)),
        expose: names("cors-expose-headers", None),
        origins: origins(reader),
        is_nginx: true,
        credentials: reader
            .get("cors-allow-credentials", switch)
            .unwrap_or(!reader.has("cors-allow-credentials")),
        max_age: reader.get("cors-max-age", number).unwrap_or(CORS_MAX_AGE),
    }
}

fn origins(reader: &mut Reader<'_>) -> Vec<String> {
    const NAME: &str = "cors-allow-origin";
    if !reader.has(NAME) {
        return vec!["*".to_owned()];
    }
    let is_origin = |origin: &String| match origin.split_once("://") {
        Some((_, host)) => host
            .strip_prefix("*.")
            .unwrap_or(host)
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-.:".contains(&byte)),
        None => origin == "*" || origin == "null",
    };
    let (valid, invalid): (Vec<_>, Vec<_>) = list(reader.get(NAME, Ok).unwrap_or_default())
        .map(str::to_owned)
        .partition(is_origin);
    if let Some(origin) = invalid.first() {
        reader.fault(
            NAME,
            format_args!("{origin:?} is no origin such as https://app.example"),
        );
    }
    valid
}
