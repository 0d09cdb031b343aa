//! Registry credentials in Docker's format, matched to images by the kubelet's rules.
//! Source: Kubernetes, "Images", "Interpretation of config.json".

mod loans;
mod node;

use std::{collections::BTreeMap, fmt};

use anyhow::{Context, Result, anyhow};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use skiff_formats::go_json;

pub use self::{
    loans::LoginScope,
    node::{has_unlent_login, node_logins},
};
use crate::{SecretId, reference::canonical_host};

/// Registry credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// None.
    Anonymous,
    /// User and password.
    Basic(String, String),
    /// An OAuth 2 refresh token, which the token service exchanges for access tokens.
    IdentityToken(String),
    /// A bearer token for the registry itself.
    RegistryToken(String),
}

impl Credentials {
    /// Returns the kind, the user and the secret, as the input of a hash.
    pub(crate) fn parts(&self) -> (&'static str, &str, &str) {
        match self {
            Self::Anonymous => ("none", "", ""),
            Self::Basic(user, password) => ("basic", user.as_str(), password.as_str()),
            Self::IdentityToken(token) => ("identity", "", token.as_str()),
            Self::RegistryToken(token) => ("registry", "", token.as_str()),
        }
    }
}

/// Names the credentials without their secret.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("no credentials"),
            Self::Basic(user, _) => write!(f, "the password of user {user:?}"),
            Self::IdentityToken(_) => f.write_str("an identity token"),
            Self::RegistryToken(_) => f.write_str("a registry token"),
        }
    }
}

/// Credentials with the registries and repositories that they are for.
#[derive(Clone, Debug, Default)]
pub struct Keyring(Vec<Login>);

/// An entry of a [`Keyring`].
#[derive(Clone, Debug)]
pub(crate) struct Login {
    scope: Scope,
    pub credentials: Credentials,
    /// The Secret that has the entry. It is empty for other sources.
    pub secret: SecretId,
}

impl Keyring {
    /// Adds the logins of a pull secret, as [`Self::add_docker_config`] does.
    pub fn add_secret(&mut self, secret: &SecretId, text: &[u8]) -> Result<()> {
        let first = self.0.len();
        let result = self.add_docker_config(text);
        for login in &mut self.0[first..] {
            login.secret.clone_from(secret);
        }
        result
    }

    /// Adds the logins of a `config.json` or of the older `.dockercfg`. They are tried after those added
    /// before, and the most specific first.
    ///
    /// # Errors
    /// If the text is not a JSON object, or an entry is malformed. The other entries are still added. The
    /// message has no secret.
    pub fn add_docker_config(&mut self, text: &[u8]) -> Result<()> {
        self.add_auths(&DockerConfig::parse(text)?)
    }

    fn add_auths(&mut self, config: &DockerConfig) -> Result<()> {
        let first = self.0.len();
        let mut result = Ok(());
        for (key, entry) in config.auths.iter().flatten() {
            match decode(entry) {
                Ok(credentials) => self.add(key, credentials),
                Err(error) => result = Err(error.context(format!("the entry for {key:?}"))),
            }
        }
        self.0[first..]
            .sort_by_key(|Login { scope, .. }| std::cmp::Reverse((scope.path.len(), !is_glob(&scope.host))));
        result
    }

    pub(crate) fn add(&mut self, key: &str, credentials: Credentials) {
        if credentials != Credentials::Anonymous {
            self.0.push(Login {
                scope: Scope::parse(key),
                credentials,
                secret: SecretId::default(),
            });
        }
    }

    /// The credentials for a repository of the registry at `host` (`HOST` or `HOST:PORT`), in the order to
    /// try them.
    pub(crate) fn lookup(&self, host: &str, repository: &str) -> Vec<Credentials> {
        let matching = self.matching(host, repository);
        matching.map(|login| login.credentials.clone()).collect()
    }

    /// Returns the entries whose credentials [`Self::lookup`] returns.
    pub(crate) fn matching(&self, host: &str, repository: &str) -> impl Iterator<Item = &Login> {
        self.0
            .iter()
            .filter(move |login| login.scope.covers(host, repository))
    }

    pub(crate) fn logins(&self) -> &[Login] {
        &self.0
    }
}

/// Docker's `config.json`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DockerConfig {
    /// Each entry is read on its own, so that a malformed one spoils no other.
    auths: Option<BTreeMap<String, Box<RawValue>>>,
    cred_helpers: BTreeMap<String, String>,
    creds_store: String,
}

impl DockerConfig {
    fn parse(text: &[u8]) -> Result<Self> {
        let mut config: Self = parse_json(text)?;
        if config.auths.is_none() {
            // In a `.dockercfg`, the entries are at the top level.
            let mut entries: BTreeMap<String, Box<RawValue>> = parse_json(text)?;
            entries.retain(|_, entry| entry.get().starts_with('{'));
            config.auths = Some(entries);
        }
        Ok(config)
    }
}

/// An entry of `auths`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthEntry {
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
    registrytoken: String,
}

fn parse_json<T: DeserializeOwned>(text: &[u8]) -> Result<T> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    go_json::from_slice(text).context("invalid JSON")
}

fn decode(entry: &RawValue) -> Result<Credentials> {
    let entry: AuthEntry = parse_json(entry.get().as_bytes())?;
    let text = |field: String| Some(field).filter(|text| !text.is_empty());
    if let Some(token) = text(entry.identitytoken) {
        return Ok(Credentials::IdentityToken(token));
    }
    // `auth` wins over `username` and `password`, as in the kubelet.
    let from_auth = text(entry.auth).map(|mut auth| {
        auth.retain(|c| !c.is_ascii_whitespace() && c != '=');
        let pair = String::from_utf8(STANDARD_NO_PAD.decode(auth).ok()?).ok()?;
        let (user, password) = pair.split_once(':')?;
        Some(Credentials::Basic(user.into(), password.into()))
    });
    let from_fields = text(entry.username).map(|user| Credentials::Basic(user, entry.password));
    match (
        from_auth,
        from_fields.or(text(entry.registrytoken).map(Credentials::RegistryToken)),
    ) {
        (Some(Some(credentials)), _) | (_, Some(credentials)) => Ok(credentials),
        (Some(None), None) => Err(anyhow!("`auth` is not USER:PASSWORD in base64")),
        (None, None) => Ok(Credentials::Anonymous),
    }
}

/// A key of a Docker config: `HOST[:PORT][/PATH]`, optionally as a URL, with globs in the labels of the host.
#[derive(Clone, Debug)]
struct Scope {
    host: String,
    /// A prefix of the repositories.
    path: String,
}

impl Scope {
    fn parse(key: &str) -> Self {
        let key = key.split_once("://").map_or(key, |(_, rest)| rest);
        let mut scope = Self::literal(key);
        if let ("v1" | "v2", rest) = scope.path.split_once('/').unwrap_or((&scope.path, "")) {
            scope.path = rest.to_owned();
        }
        scope
    }

    /// Reads `HOST[:PORT][/PATH]`, whose whole path belongs to the repositories.
    fn literal(key: &str) -> Self {
        let (host, path) = key.split_once('/').unwrap_or((key, ""));
        Self {
            host: canonical_host(host),
            path: path.to_owned(),
        }
    }

    fn covers(&self, host: &str, repository: &str) -> bool {
        let host = canonical_host(host);
        let is_host = self.host == host || is_glob(&self.host) && glob_matches(&self.host, &host);
        is_host && format!("{repository}/").starts_with(&self.path)
    }
}

fn is_glob(host: &str) -> bool {
    host.contains(['*', '?'])
}

/// `*` and `?` match within one label, and never the port.
fn glob_matches(glob: &str, host: &str) -> bool {
    let pattern = regex::escape(glob)
        .replace(r"\*", "[^.:]*")
        .replace(r"\?", "[^.:]");
    regex::Regex::new(&format!("^{pattern}$")).is_ok_and(|pattern| pattern.is_match(host))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn basic(user: &str, password: &str) -> Credentials {
        Credentials::Basic(user.into(), password.into())
    }

    fn lookup(config: &Value) -> Vec<Credentials> {
        let mut keyring = Keyring::default();
        keyring.add_docker_config(config.to_string().as_bytes()).unwrap();
        keyring.lookup("r.test", "team/app")
    }

    #[test]
    fn keys_cover_images_as_in_the_kubelet() {
        let hub = crate::parse("nginx").unwrap();
        let hub_url = format!("https://{}/v1/", hub.resolve_registry());
        for (key, image, covers) in [
            ("https://r.test:5000/v1/", "r.test:5000/app:1", true),
            ("http://R.test/", "r.test/app", true),
            ("r.test", "r.test:5000/app", false),
            ("r.test", "other.test/app", false),
            ("r.test", "r.test.evil.test/app", false),
            ("*.r.test", "a.r.test/app", true),
            ("*.r.test", "a.b.r.test/app", false),
            ("*.r.test", "r.test/app", false),
            ("*.*.r.test", "a.b.r.test/app", true),
            ("app*.r.*", "app1.r.test/app", true),
            ("r.*", "r.test:5000/app", false),
            ("r.test/team", "r.test/team/app", true),
            ("r.test/team/", "r.test/teamwork/app", false),
            ("r.test/team", "r.test/other/app", false),
            ("r.test/v2/team", "r.test/team/app", true),
            (&hub_url, "nginx", true),
            (hub.registry(), "someone/app", true),
            (&hub_url, "r.test/nginx", false),
        ] {
            let image = crate::parse(image).unwrap();
            let found = Scope::parse(key).covers(image.registry(), image.repository());
            assert_eq!(found, covers, "{key} {image}");
        }
    }

    #[test]
    fn every_form_of_an_entry_gives_its_credentials() {
        for entry in [
            json!({"auth": "dTpwOg=="}),
            json!({"auth": "dTpwOg"}),
            json!({"auth": "dTpw\nOg==\n"}),
            json!({"auth": "dTpwOg==", "username": "u"}),
            json!({"auth": "dTpwOg==", "username": "stale", "password": "stale"}),
            json!({"Username": "u", "Password": "p:", "auth": "", "email": null}),
        ] {
            let auths = json!({"r.test": entry, "s.test": null, "r.test/team": {}});
            assert_eq!(lookup(&json!({"auths": auths})), [basic("u", "p:")], "{entry}");
            assert_eq!(lookup(&auths), [basic("u", "p:")], "{entry}");
        }
    }

    #[test]
    fn the_most_specific_key_comes_first_and_a_bad_entry_spoils_no_other() {
        let user = |name: &str| json!({"username": name});
        let config = json!({"*.test": user("c"), "r.test": user("b"), "r.test/team": user("a")});
        assert_eq!(lookup(&config), ["a", "b", "c"].map(|name| basic(name, "")));

        let config = json!({"auths": {"a.test": {"auth": "hunter2!"}, "r.test": user("b")}});
        let mut keyring = Keyring::default();
        let error = keyring
            .add_docker_config(config.to_string().as_bytes())
            .unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            "the entry for \"a.test\": `auth` is not USER:PASSWORD in base64"
        );
        assert_eq!(keyring.lookup("r.test", "app"), [basic("b", "")]);
    }
}
