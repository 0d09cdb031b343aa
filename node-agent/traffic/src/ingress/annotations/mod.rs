//! Parses the ingress-nginx annotations of one Ingress. `translate/rule.rs` adds the parts that depend on
//! other objects.
//!
//! An invalid value is ignored with an event, like a missing feature. An invalid value in an access rule
//! closes the routes.

mod access;
mod balancing;
mod filters;
mod reader;

use std::{collections::BTreeMap, sync::Arc};

use rustls::pki_types::ServerName;
use skiff_ingress::{Filter, HashKey, Limits, Template};

pub(super) use self::reader::MAX_VALUE_BYTES;
use self::reader::{Invalid, Reader, seconds, size, switch};
pub(super) use self::{
    access::{Access, AuthHost},
    balancing::{Canary, Cookie},
};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Settings {
    pub ssl_redirect: Option<bool>,
    pub forces_ssl_redirect: bool,
    /// The filters that are the same for every path.
    pub filters: Vec<Filter>,
    pub app_root: Option<Arc<str>>,
    pub redirects_www: bool,
    pub uses_regex: bool,
    /// The rewrite target, as text and parsed.
    pub rewrite: Option<(String, Template)>,
    pub backend: Backend,
    pub is_passthrough: bool,
    /// The timeouts and the body size, for which zero means no limit.
    pub limits: Limits,
    pub buffers_body: Option<bool>,
    pub access: Access,
    pub cookie: Option<Cookie>,
    pub hash_key: Option<Arc<HashKey>>,
    pub canary: Option<Canary>,
    /// The annotations that are ignored, and why.
    pub ignored: Vec<String>,
    /// The annotation that closes the routes, and why.
    pub closure: Option<String>,
}

/// The protocol and TLS settings for the backends.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Backend {
    pub is_tls: bool,
    pub is_http2: bool,
    /// The Secret with the CA and the client certificate.
    pub secret: Option<String>,
    pub verifies: bool,
    pub name: Option<String>,
    pub sends_name: bool,
}

impl Settings {
    /// Returns the regular expression with which a canary chooses requests.
    pub fn canary_pattern(&self) -> Option<&str> {
        Some(&self.canary.as_ref()?.pattern.as_ref()?.1)
    }

    /// Whether the Ingress may make a node compile regular expressions, its own or the paths of others.
    pub fn has_patterns(&self) -> bool {
        self.uses_regex || self.rewrite.is_some() || self.canary_pattern().is_some()
    }

    pub fn parse(annotations: &BTreeMap<String, String>, namespace: &str) -> Self {
        let reader = &mut Reader::new(annotations, namespace);
        let mut access = Access::read(reader);
        let backend = Backend::read(reader);
        // The rewrite is read with the access rules, because it confines clients to a part of the backend.
        let rewrite = reader.get("rewrite-target", |text| Ok((text.to_owned(), text.parse()?)));
        let closure = reader.take_faults().into_iter().next();
        access.guards.rate_limits = access::rate_limits(reader);
        Self {
            ssl_redirect: reader.get("ssl-redirect", switch),
            forces_ssl_redirect: reader.is_on("force-ssl-redirect"),
            filters: filters::read(reader),
            app_root: reader.get("app-root", filters::path).map(Arc::from),
            redirects_www: reader.is_on("from-to-www-redirect"),
            uses_regex: reader.is_on("use-regex"),
            is_passthrough: reader.is_on("ssl-passthrough"),
            limits: Limits {
                body_size: reader.get("proxy-body-size", size),
                response_headers: reader.get("proxy-buffer-size", size),
                connect: reader.get("proxy-connect-timeout", seconds),
                read: reader.get("proxy-read-timeout", seconds),
                send: reader.get("proxy-send-timeout", seconds),
                ..Limits::default()
            },
            buffers_body: reader
                .word("proxy-request-buffering", &["on", "off"])
                .map(|word| word == "on"),
            cookie: Cookie::read(reader),
            hash_key: reader.get("upstream-hash-by", |text| Ok(Arc::new(text.parse()?))),
            canary: Canary::read(reader),
            ignored: reader.take_faults(),
            rewrite,
            backend,
            access,
            closure,
        }
    }

    /// Returns the rewrite for a path. As in ingress-nginx, a path that equals the target is not rewritten.
    pub fn rewrite_of(&self, path: &str) -> Option<&Template> {
        self.rewrite
            .as_ref()
            .filter(|(text, _)| text != path)
            .map(|(_, template)| template)
    }

    /// Returns the names of the Secrets that annotations refer to.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        self.access
            .basic
            .iter()
            .map(|basic| &basic.secret)
            .chain(&self.backend.secret)
    }
}

impl Backend {
    fn read(reader: &mut Reader<'_>) -> Self {
        let protocol = reader
            .word("backend-protocol", &["HTTP", "HTTPS", "GRPC", "GRPCS"])
            .unwrap_or_default();
        let is_http2 = protocol.starts_with("GRPC");
        if !protocol.ends_with('S') {
            return Self {
                is_http2,
                ..Self::default()
            };
        }
        let mut is_on = |name| {
            matches!(
                reader.word(name, &["on", "off", "true", "false"]),
                Some("on" | "true")
            )
        };
        Self {
            is_tls: true,
            is_http2,
            verifies: is_on("proxy-ssl-verify"),
            sends_name: is_on("proxy-ssl-server-name"),
            secret: reader.secret("proxy-ssl-secret"),
            name: reader.get("proxy-ssl-name", |name| {
                ServerName::try_from(name)
                    .map(|_| name.to_owned())
                    .map_err(|_| Invalid::Expected("a host name"))
            }),
        }
    }
}
