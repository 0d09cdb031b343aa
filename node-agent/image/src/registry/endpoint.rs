//! The URLs at which a registry or a mirror is tried.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, ensure};
use ipnet::IpNet;
use reqwest::Url;

use crate::{Reference, reference::canonical_host};

/// One way to reach a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The URL that repository names are appended to. Ends with a slash.
    pub root: Url,
    /// Whether certificates are verified.
    pub verify: bool,
}

/// A registry or a mirror as the user wrote it: `[SCHEME://]HOST[:PORT][/PATH]`.
#[derive(Debug)]
pub struct Location {
    scheme: Option<String>,
    /// `HOST` or `HOST:PORT`, in lower case.
    pub host: String,
    /// Without slashes at its ends.
    path: String,
    /// Whether a path is the root of the API as it stands, without `v2` before or after it.
    pub is_root: bool,
}

impl Location {
    pub fn parse(text: &str) -> Result<Self> {
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (Some(scheme.to_lowercase()), rest),
            None => (None, text),
        };
        ensure!(
            matches!(scheme.as_deref(), None | Some("http" | "https")),
            "the scheme must be http or https"
        );
        ensure!(
            !rest.contains('@'),
            "credentials do not belong in the URL; use a pull secret, or `skiff image login --lend`"
        );
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = !rest.contains(['?', '#', '\\']) && !rest.contains(char::is_whitespace);
        ensure!(
            is_plain && Url::parse(&format!("http://{host}")).is_ok(),
            "expected HOST[:PORT][/PATH] or an http or https URL"
        );
        Ok(Self {
            scheme,
            host: host.to_lowercase(),
            path: path.trim_matches('/').to_owned(),
            is_root: false,
        })
    }

    /// The name of a repository here, for matching logins.
    pub fn repository(&self, repository: &str) -> String {
        let prefix = self.path.split('/').filter(|part| !matches!(*part, "" | "v2"));
        prefix.chain([repository]).collect::<Vec<_>>().join("/")
    }

    fn address(&self) -> Option<IpAddr> {
        let url = Url::parse(&format!("http://{}", self.host)).ok()?;
        url.host_str()?.trim_matches(['[', ']']).parse().ok()
    }

    /// Returns the name or address and the port, if the host states a port. `localhost` becomes an address.
    pub fn host_and_port(&self) -> Option<(String, u16)> {
        let (name, port) = self.host.rsplit_once(':')?;
        let localhost = self.is_loopback().then_some(Ipv4Addr::LOCALHOST.into());
        let host = self
            .address()
            .or(localhost)
            .map_or_else(|| name.to_owned(), |ip| ip.to_string());
        Some((host, port.parse().ok()?))
    }

    pub fn is_loopback(&self) -> bool {
        self.host.split(':').next() == Some("localhost") || self.address().is_some_and(|ip| ip.is_loopback())
    }

    /// The endpoints to try, in order.
    pub fn endpoints(&self, insecure_registries: &[String]) -> Result<Vec<Endpoint>> {
        let is_listed = |entry: &String| match entry.parse::<IpNet>() {
            Ok(range) => self.address().is_some_and(|address| range.contains(&address)),
            Err(_) => Self::parse(entry).is_ok_and(|entry| entry.host == self.host),
        };
        // No other machine can intercept loopback traffic. A `ListenerCheck` keeps the cluster's own
        // listeners out.
        let is_insecure = self.is_loopback() || insecure_registries.iter().any(is_listed);
        let schemes = match &self.scheme {
            Some(scheme) => vec![scheme.as_str()],
            // A TLS server refuses plain HTTP at once, while a plain server may wait on a TLS handshake.
            None if is_insecure => vec!["http", "https"],
            None => vec!["https"],
        };
        let paths = match self.path.as_str() {
            "" => vec!["v2".to_owned()],
            path if self.is_root || path.split('/').any(|part| part == "v2") => vec![path.to_owned()],
            // containerd puts the API below the path; podman takes the path as a prefix of repository names.
            path => vec![format!("{path}/v2"), format!("v2/{path}")],
        };
        let mut endpoints = Vec::new();
        for scheme in schemes {
            for path in &paths {
                endpoints.push(Endpoint {
                    root: Url::parse(&format!("{scheme}://{}/{path}/", self.host))?,
                    // A plain registry may still redirect to servers that have real certificates.
                    verify: !is_insecure || scheme == "http",
                });
            }
        }
        Ok(endpoints)
    }
}

/// Checks a registry given as `HOST[:PORT]`, as a URL or as a range of addresses.
pub fn check_registry(registry: &str) -> Result<()> {
    if registry.parse::<IpNet>().is_ok() {
        return Ok(());
    }
    Location::parse(registry).map(drop)
}

/// Checks a mirror (`HOST[:PORT][/PATH]` or a URL) of a registry (`*` for all).
pub fn check_mirror(registry: &str, mirror: &str) -> Result<()> {
    let path = Location::parse(registry).context("the registry")?.path;
    ensure!(
        matches!(path.as_str(), "" | "v1" | "v2"),
        "a mirror serves a whole registry: leave out the path before the ="
    );
    Location::parse(mirror).context("the mirror").map(drop)
}

/// Whether a mirror that was given for `registry` serves this image.
pub fn is_mirrored(registry: &str, reference: &Reference) -> bool {
    let is_same = |given: Location| canonical_host(&given.host) == canonical_host(reference.registry());
    registry == "*" || Location::parse(registry).is_ok_and(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reference::docker_hub;

    #[test]
    fn loopback_is_told_by_address_not_by_a_prefix_of_the_name() {
        let is_loopback = |host| Location::parse(host).unwrap().is_loopback();
        for host in [
            "127.0.0.1:5000",
            "localhost:5000",
            "localhost",
            "[::1]:5000",
            "[::1]",
            "127.8.8.8",
        ] {
            assert!(is_loopback(host), "{host}");
        }
        for host in [
            "127.0.0.1.example.com",
            "localhost.example.com:5000",
            "10.0.0.1:5000",
        ] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn every_spelling_of_a_mirror_has_its_endpoints() {
        for (mirror, expected) in [
            ("m.test", "https://m.test/v2/"),
            ("http://m.test:5000/", "http://m.test:5000/v2/"),
            ("https://m.test/v2/project", "https://m.test/v2/project/"),
            ("https://m.test/api/v2/", "https://m.test/api/v2/"),
            (
                "m.test/cache",
                "https://m.test/cache/v2/ https://m.test/v2/cache/",
            ),
            (
                "lab.test:5000",
                "http://lab.test:5000/v2/ https://lab.test:5000/v2/(unverified)",
            ),
            ("10.0.0.1", "http://10.0.0.1/v2/ https://10.0.0.1/v2/(unverified)"),
            ("10.1.0.1", "https://10.1.0.1/v2/"),
            ("lab.test", "https://lab.test/v2/"),
        ] {
            let endpoints = Location::parse(mirror)
                .unwrap()
                .endpoints(&["http://lab.test:5000".into(), "10.0.0.0/16".into()]);
            let show = |e: &Endpoint| format!("{}{}", e.root, if e.verify { "" } else { "(unverified)" });
            let shown: Vec<_> = endpoints.unwrap().iter().map(show).collect();
            assert_eq!(shown.join(" "), expected);
        }
        for bad in [
            "",
            "ftp://m.test",
            "https://u:p@m.test",
            "m.test:port",
            "m.test?x",
            "a b",
        ] {
            assert!(check_mirror("r.test", bad).is_err(), "{bad}");
        }
        assert!(check_mirror("r.test/team", "m.test").is_err());
        check_mirror("*", "m.test").unwrap();
        let hub = docker_hub();
        assert!(is_mirrored(&format!("https://{}/", hub.resolve_registry()), hub));
        assert!(is_mirrored("*", hub) && !is_mirrored("r.test", hub));
    }
}
