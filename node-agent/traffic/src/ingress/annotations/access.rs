//! Source ranges, authentication and rate limits.

use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, header::HOST, uri::Authority};
use skiff_ingress::{
    AuthServer, BackendTls, BackendTlsOptions, ExternalAuth, Guards, HeaderEdits, Rate, RateLimits, Template,
    Upstream,
};
use skiff_protocol::names::cluster_dns::service_of;

use super::reader::{Invalid, Reader, cookie_name, header_name, header_value, list, number};
use crate::outside::is_permitted_outside;

const BURST_MULTIPLIER: u32 = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::ingress) struct Access {
    /// The guards that need no other object. They lack `basic`, and the group of the authentication server.
    pub guards: Guards,
    pub basic: Option<Basic>,
    /// The server of `auth-url`, unless that is the request's own host.
    pub auth_host: Option<AuthHost>,
}

#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct AuthHost {
    /// A name or an address.
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct Basic {
    pub secret: String,
    /// Whether the keys of the Secret are the users, instead of an htpasswd file under `auth`.
    pub is_map: bool,
    pub challenge: HeaderValue,
}

impl Access {
    pub(super) fn read(reader: &mut Reader<'_>) -> Self {
        for (name, needed) in [
            ("auth-type", "auth-secret"),
            ("auth-secret", "auth-type"),
            ("auth-signin", "auth-url"),
            ("auth-response-headers", "auth-url"),
        ] {
            let is_off = name == "auth-type" && reader.get(name, Ok) == Some("none");
            if reader.has(name) && !reader.has(needed) && !is_off {
                reader.fault(name, format_args!("it needs {needed}"));
            }
        }
        let (external, auth_host) = external(reader).unzip();
        Self {
            guards: Guards {
                allow: reader
                    .ranges("allowlist-source-range")
                    .or_else(|| reader.ranges("whitelist-source-range")),
                deny: reader.ranges("denylist-source-range").unwrap_or_default(),
                satisfy_any: reader.word("satisfy", &["all", "any"]) == Some("any"),
                external,
                ..Guards::default()
            },
            basic: basic(reader),
            auth_host: auth_host.flatten(),
        }
    }

    /// Whether clients may have to authenticate.
    pub fn has_login(&self) -> bool {
        self.basic.is_some() || self.guards.external.is_some()
    }

    /// Whether some client is refused.
    pub fn restricts(&self) -> bool {
        self.has_login() || self.guards.allow.is_some() || !self.guards.deny.is_empty()
    }

    /// Returns the Service that `auth-url` may name, as [`service_of`] does.
    pub fn auth_service(&self, namespace: &str, cluster_domain: &str) -> Option<(String, bool)> {
        service_of(&self.auth_host.as_ref()?.host, namespace, cluster_domain)
    }
}

fn basic(reader: &mut Reader<'_>) -> Option<Basic> {
    let secret = reader.secret("auth-secret")?;
    reader.word("auth-type", &["basic"])?;
    let challenge = reader.get("auth-realm", |realm| {
        let quoted = realm.replace('\\', "\\\\").replace('"', "\\\"");
        let challenge = format!("Basic realm=\"{quoted}\"");
        HeaderValue::from_bytes(challenge.as_bytes()).map_err(|_| Invalid::Expected("one line"))
    });
    Some(Basic {
        secret,
        is_map: reader.word("auth-secret-type", &["auth-file", "auth-map"]) == Some("auth-map"),
        challenge: challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")),
    })
}

fn external(reader: &mut Reader<'_>) -> Option<(ExternalAuth, Option<AuthHost>)> {
    let (server, host, target) = reader.get("auth-url", url)?;
    let method = reader.word(
        "auth-method",
        &["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"],
    );
    let parameter = reader.get("auth-signin-redirect-param", cookie_name);
    let return_to = reader.get("auth-request-redirect", |text| Ok(text.parse()?));
    let external = ExternalAuth {
        server,
        target,
        method: method
            .and_then(|method| method.parse().ok())
            .unwrap_or(Method::GET),
        return_to: return_to.unwrap_or_else(|| "$request_uri".parse().expect("a known variable")),
        sign_in: reader.get("auth-signin", |page| {
            sign_in(page, parameter.as_deref().unwrap_or("rd"))
        }),
        response_headers: reader
            .get("auth-response-headers", |names| {
                list(names).map(passed_header).collect()
            })
            .unwrap_or_default(),
        always_set_cookie: reader.is_on("auth-always-set-cookie"),
    };
    Some((external, host))
}

fn passed_header(name: &str) -> Result<HeaderName, Invalid> {
    let name = Some(header_name(name)?).filter(|name| !HeaderEdits::is_reserved(name) && name != HOST);
    name.ok_or(Invalid::Expected(
        "headers that neither route nor frame a request",
    ))
}

/// Adds the return URL to the URL of a sign-in page, unless that has one.
fn sign_in(page: &str, parameter: &str) -> Result<Template, Invalid> {
    let is_way_back = |pair: &str| {
        pair.split_once('=')
            .is_some_and(|(name, value)| name == parameter && !value.is_empty())
    };
    let separator = match page.split_once('?') {
        Some((_, query)) if query.split('&').any(is_way_back) => return Ok(page.parse()?),
        Some(_) => '&',
        None => '?',
    };
    Ok(format!("{page}{separator}{parameter}=$scheme://$http_host$escaped_request_uri").parse()?)
}

fn url(text: &str) -> Result<(AuthServer, Option<AuthHost>, Template), Invalid> {
    let invalid = || Invalid::Expected("an http or https URL whose host is a name, an address or $host");
    let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
    let end = rest
        .find(['/', '?'])
        .into_iter()
        .chain(rest.find("$request_uri"))
        .min();
    let (authority, target) = rest.split_at(end.unwrap_or(rest.len()));
    let target = if target.starts_with(['/', '$']) {
        target.parse()?
    } else {
        format!("/{target}").parse()?
    };
    if matches!(
        authority.split(':').next(),
        Some("$host" | "${host}" | "$http_host" | "$best_http_host")
    ) {
        return Ok((AuthServer::SameHost, None, target));
    }
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return Err(invalid()),
    };
    if authority.contains(['$', '@']) {
        return Err(invalid());
    }
    let parsed: Authority = authority.parse().map_err(|_| invalid())?;
    let port = parsed
        .port_u16()
        .or((parsed.host() == authority).then_some(default_port))
        .ok_or_else(invalid)?;
    let host = parsed.host().trim_matches(['[', ']']).to_ascii_lowercase();
    // This check only gives a clear event. Every address is checked before the proxy dials it.
    if host == "localhost" || host.parse().is_ok_and(|address| !is_permitted_outside(address)) {
        return Err(Invalid::Expected(
            "a server that has no loopback or link-local address",
        ));
    }
    // The certificate of a Service is not verified, as in ingress-nginx. The translation adds the authorities
    // for any other server.
    let tls = (scheme == "https").then(|| {
        BackendTls::new(BackendTlsOptions {
            server_name: Some(host.clone()),
            ..BackendTlsOptions::default()
        })
    });
    let upstream = Upstream {
        tls,
        ..Upstream::default()
    };
    let server = AuthServer::Group(upstream, header_value(authority)?);
    Ok((server, Some(AuthHost { host, port }), target))
}

pub(super) fn rate_limits(reader: &mut Reader<'_>) -> RateLimits {
    let mut positive = |name| reader.get(name, number).filter(|count| *count > 0);
    let multiplier = positive("limit-burst-multiplier").unwrap_or(BURST_MULTIPLIER);
    let rates = [("limit-rps", 1), ("limit-rpm", 60)]
        .into_iter()
        .filter_map(|(name, seconds)| {
            let count = positive(name)?;
            Some(Rate {
                interval: Duration::from_secs(seconds) / count,
                burst: count.saturating_mul(multiplier),
            })
        });
    RateLimits {
        rates: rates.collect(),
        concurrent: positive("limit-connections"),
        exempt: reader
            .ranges("limit-allowlist")
            .or_else(|| reader.ranges("limit-whitelist"))
            .unwrap_or_default(),
    }
}
