//! Chooses the proxy of a request as Docker, k3s and kubectl do. Source: golang.org/x/net/http/httpproxy.

use std::net::IpAddr;

use ipnet::IpNet;
use url::{Host, Url};

use super::{Error, authority};

/// The values of `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
pub(super) struct Proxies {
    http: Option<Setting>,
    https: Option<Setting>,
    exceptions: Vec<Exception>,
}

/// A variable that names a proxy.
struct Setting {
    name: String,
    /// `None` if the value is malformed.
    url: Option<Url>,
}

/// An entry of `NO_PROXY`.
struct Exception {
    hosts: Hosts,
    /// `None` stands for every port.
    port: Option<u16>,
}

enum Hosts {
    All,
    Range(IpNet),
    /// A name and its subdomains.
    Domain(String),
    /// The subdomains of a name, without the name itself.
    Subdomains(String),
}

impl Proxies {
    /// Reads each variable in upper case, and in lower case if that is missing or empty.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let find = |name: &str| {
            let mut spellings = [name.to_owned(), name.to_lowercase()].into_iter();
            spellings.find_map(|name| {
                let value = variable(&name).filter(|value| !value.is_empty())?;
                Some((name, value))
            })
        };
        let proxy = |name: &str| {
            let (name, value) = find(name)?;
            let url = parse_proxy(&value);
            Some(Setting { name, url })
        };
        let exceptions = find("NO_PROXY").unwrap_or_default().1.to_lowercase();
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            exceptions: exceptions.split(',').filter_map(Exception::parse).collect(),
        }
    }

    /// Returns the proxy for `url`, or `None` for a direct connection.
    ///
    /// # Errors
    /// If the request needs a proxy that cannot be used. reqwest would go around it.
    pub fn choose(&self, url: &Url) -> Result<Option<&Url>, Error> {
        let Some(setting) = self.setting_for(url) else {
            return Ok(None);
        };
        match &setting.url {
            Some(proxy) if matches!(proxy.scheme(), "http" | "https") => Ok(Some(proxy)),
            Some(proxy) => Err(Error::ProxyScheme(format!(
                "{}://{}",
                proxy.scheme(),
                authority(proxy)
            ))),
            None => Err(Error::ProxyVariable(setting.name.clone())),
        }
    }

    /// Returns the host names of the proxies.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let settings = self.http.iter().chain(&self.https);
        settings.filter_map(|setting| setting.url.as_ref()?.domain())
    }

    fn setting_for(&self, url: &Url) -> Option<&Setting> {
        let proxy = match url.scheme() {
            "http" => self.http.as_ref()?,
            "https" => self.https.as_ref()?,
            _ => return None,
        };
        let name = url.domain();
        let address = match url.host()? {
            Host::Domain(_) => None,
            Host::Ipv4(address) => Some(address.into()),
            Host::Ipv6(address) => Some(address.to_canonical()),
        };
        let is_loopback = name == Some("localhost") || address.is_some_and(|address| address.is_loopback());
        let is_excepted = self.exceptions.iter().any(|exception| {
            let has_port = exception.port.is_none() || exception.port == url.port_or_known_default();
            has_port && exception.hosts.contain(name, address)
        });
        (!is_loopback && !is_excepted).then_some(proxy)
    }
}

/// Parses `[SCHEME://][USER:PASSWORD@]HOST[:PORT]`. Without a scheme, the proxy speaks plain HTTP.
fn parse_proxy(text: &str) -> Option<Url> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
    // Each of these characters ends the host of a URL. Within a login, it would make the user the host.
    let has_only_authority = !rest.trim_end_matches('/').contains(['/', '\\', '?', '#']);
    let is_scheme = scheme.chars().all(|letter| letter.is_ascii_alphanumeric());
    let url = Url::parse(&format!("{scheme}://{rest}")).ok()?;
    (has_only_authority && is_scheme && url.has_host()).then_some(url)
}

impl Exception {
    /// Returns `None` for a malformed entry, which Go skips too.
    fn parse(entry: &str) -> Option<Self> {
        let entry = entry.trim();
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port),
            _ => (entry, ""),
        };
        let host = host.trim_matches(['[', ']']);
        let hosts = if entry == "*" {
            Hosts::All
        } else if let Ok(range) = entry.parse() {
            Hosts::Range(range)
        } else if let Ok(address) = host.parse::<IpAddr>() {
            Hosts::Range(address.to_canonical().into())
        } else if let Some(name) = host.strip_prefix("*.").or(host.strip_prefix('.')) {
            Hosts::Subdomains(Host::parse(name).ok()?.to_string())
        } else {
            Hosts::Domain(Host::parse(host).ok()?.to_string())
        };
        let port = match port {
            "" => None,
            port => Some(port.parse().ok()?),
        };
        Some(Self { hosts, port })
    }
}

impl Hosts {
    fn contain(&self, name: Option<&str>, address: Option<IpAddr>) -> bool {
        let is_below = |domain: &str| {
            let labels = name.and_then(|name| name.strip_suffix(domain));
            labels.is_some_and(|labels| labels.ends_with('.'))
        };
        match self {
            Self::All => true,
            Self::Range(range) => address.is_some_and(|address| range.contains(&address)),
            Self::Domain(domain) => name == Some(domain) || is_below(domain),
            Self::Subdomains(domain) => is_below(domain),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(variables: &[(&str, &str)], url: &str) -> Option<String> {
        let proxies = Proxies::from_variables(|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.to_string())
        });
        proxies.choose(&url.parse().unwrap()).unwrap().map(Url::to_string)
    }

    #[test]
    fn a_proxy_is_a_url_or_a_host() {
        for (value, expected) in [
            ("p", "http://p/"),
            ("p.test:3128", "http://p.test:3128/"),
            ("127.0.0.1:3128", "http://127.0.0.1:3128/"),
            ("https://p.test", "https://p.test/"),
            (" http://p.test/ ", "http://p.test/"),
            ("http://me:a%23b@p.test", "http://me:a%23b@p.test/"),
            ("me:word@p.test:3128", "http://me:word@p.test:3128/"),
            ("http://me:p@ss@p.test", "http://me:p%40ss@p.test/"),
        ] {
            assert_eq!(
                chosen(&[("HTTP_PROXY", value)], "http://a.test").unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_malformed_proxy_fails_the_requests_that_need_it_and_only_its_name_is_shown() {
        for value in [
            "http://me:word#@p.test",
            "http://me:4711#word@p.test",
            "http://me:4711/word@p.test",
            "http://me:word?@p.test",
            r"http://OFFICE\me:word@p.test",
            "me:word#more@p.test",
            "me:word://more@p.test",
            "http://me:word",
            "http//p.test:3128",
            "http://",
        ] {
            let proxies = Proxies::from_variables(|name| (name == "https_proxy").then(|| value.to_owned()));
            let choose = |url: &str| proxies.choose(&url.parse().unwrap());
            let refused = choose("https://a.test");
            assert!(
                matches!(refused, Err(Error::ProxyVariable(name)) if name == "https_proxy"),
                "{value}"
            );
            for direct in ["http://a.test", "https://localhost"] {
                assert_eq!(choose(direct).unwrap(), None);
            }
        }
    }

    #[test]
    fn each_scheme_has_its_own_variable_and_upper_case_wins_unless_it_is_empty() {
        let proxy = |variables: &[(&str, &str)]| chosen(variables, "https://a.test");
        assert_eq!(proxy(&[("HTTP_PROXY", "p"), ("ALL_PROXY", "p")]), None);
        assert_eq!(chosen(&[("HTTPS_PROXY", "p")], "http://a.test"), None);
        assert_eq!(chosen(&[("HTTP_PROXY", "p")], "ftp://a.test"), None);
        assert_eq!(
            proxy(&[("HTTPS_PROXY", "p"), ("https_proxy", "q")]).unwrap(),
            "http://p/"
        );
        assert_eq!(
            proxy(&[("HTTPS_PROXY", ""), ("https_proxy", "q")]).unwrap(),
            "http://q/"
        );
        assert_eq!(
            proxy(&[("https_proxy", "q"), ("NO_PROXY", ""), ("no_proxy", "test")]),
            None
        );
    }

    #[test]
    fn no_proxy_has_the_forms_of_go() {
        // Each row has the variable, the hosts that are reached directly, and those that use the proxy.
        for (list, direct, proxied) in [
            (
                "",
                "localhost 127.0.0.2 [::1] [::ffff:127.0.0.1]",
                "localhost.test a.localhost [::2]",
            ),
            ("*", "a.test 192.0.2.1 [2001:db8::1]", ""),
            ("a.test", "a.test b.a.test A.TEST:5000", "ba.test test a.test.b"),
            (".a.test", "b.a.test c.b.a.test", "a.test ba.test"),
            ("*.a.test", "b.a.test", "a.test ba.test"),
            (
                "a.test:5000,.b.test:443",
                "a.test:5000 c.b.test",
                "a.test c.b.test:5000",
            ),
            (" A.test , ,b.test", "a.test b.test", "c.test"),
            (
                "192.0.2.1,192.0.2.2:81",
                "192.0.2.1:81 192.0.2.2:81",
                "192.0.2.2 192.0.2.3",
            ),
            ("192.0.2.1/30", "192.0.2.2", "192.0.2.4 a.test"),
            (
                "2001:db8::1,[2001:db8::2]:81",
                "[2001:db8::1] [2001:db8::2]:81",
                "[2001:db8::2]",
            ),
            ("2001:db8:a::45/64", "[2001:db8:a::1]", "[2001:db8:b::1]"),
            ("bücher.test", "www.xn--bcher-kva.test", "bucher.test"),
            (".xn--bcher-kva.test", "www.bücher.test", "bücher.test"),
            (":1,a.test:port,.2.1,*:443", "", "a.test 192.0.2.1"),
        ] {
            let variables = [("HTTPS_PROXY", "p"), ("NO_PROXY", list)];
            for (hosts, is_direct) in [(direct, true), (proxied, false)] {
                for host in hosts.split_whitespace() {
                    let proxy = chosen(&variables, &format!("https://{host}"));
                    assert_eq!(proxy.is_none(), is_direct, "{host} with {list:?}");
                }
            }
        }
    }
}
