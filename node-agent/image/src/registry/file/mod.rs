//! Reads k3s's `registries.yaml`. Source: `pkg/registries/types.go` of rancher/wharfie, k3s's loader.
//!
//! This file has the meaning of the keys. `field.rs` checks their types, and words errors without any secret.

mod field;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
};

use regex::Regex;
use serde_json::json;
use skiff_formats::{text_file, user_path, yaml};

use self::field::Field;
use super::{Mirrors, Registries, TlsSettings, check_mirror, check_registry};

const MAX_BYTES: u64 = 1 << 20;

const FILE_KEYS: [&str; 3] = ["mirrors", "configs", "auths"];
const MIRROR_KEYS: [&str; 2] = ["endpoint", "rewrite"];
const HOST_KEYS: [&str; 2] = ["auth", "tls"];
const LOGIN_KEYS: [&str; 4] = ["username", "password", "auth", "identity_token"];
const TLS_KEYS: [&str; 4] = ["ca_file", "cert_file", "key_file", "insecure_skip_verify"];

/// Why a `registries.yaml` cannot be used. No message quotes a password or a token.
///
/// A `key` is the path to a key, such as `configs."registry.example".tls`, or `the file` for the top level.
#[derive(Debug, thiserror::Error)]
pub enum RegistriesError {
    /// The file cannot be read, or is not text.
    #[error(transparent)]
    Read(#[from] text_file::Error),
    /// The text is not YAML, or a key or a value cannot be used.
    #[error("line {line}: {problem}")]
    Invalid {
        /// The line of the fault, from 1.
        line: usize,
        /// The key and its fault, with the remedy if there is one.
        problem: String,
    },
    /// A certificate or a private key cannot be opened.
    #[error("line {line}: {key}: read {path:?}")]
    Open {
        /// The line of the path.
        line: usize,
        /// The key of the path.
        key: String,
        /// The resolved path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file has a fault, and a character that may be its invisible cause.
    #[error("{error}; line {line} has a no-break space")]
    NoBreakSpace {
        /// The fault.
        error: Box<Self>,
        /// The first line with such a space.
        line: usize,
    },
}

type Result<T> = std::result::Result<T, RegistriesError>;

impl Registries {
    /// Reads a file in the format of k3s's `registries.yaml`. Relative paths start at its folder. Blocks.
    ///
    /// # Errors
    /// See [`RegistriesError`]. The message does not name `path`.
    pub fn read(path: &Path) -> Result<Self> {
        let text = text_file::read(path, MAX_BYTES)?;
        parse(&text, path.parent().unwrap_or(path)).map_err(
            |error| match text_file::line_with_no_break_space(&text) {
                Some(line) if !matches!(error, RegistriesError::Open { .. }) => {
                    RegistriesError::NoBreakSpace {
                        error: error.into(),
                        line,
                    }
                }
                _ => error,
            },
        )
    }
}

fn parse(text: &str, dir: &Path) -> Result<Registries> {
    let documents = yaml::parse_nodes(text).map_err(field::syntax_error)?;
    if let Some(second) = documents.get(1) {
        return Err(Field::root(Some(second)).invalid("a second document begins here; remove the `---`"));
    }
    let [mirrors, configs, auths] = Field::root(documents.first()).fields(FILE_KEYS)?;
    let mut registries = Registries::default();
    for (registry, entry) in mirrors.hosts()? {
        registries
            .mirrors
            .push((registry.to_owned(), read_mirrors(registry, &entry)?));
    }
    for (host, entry) in configs.hosts()? {
        check_registry(host).map_err(|error| entry.invalid(error))?;
        let [auth, tls] = entry.fields(HOST_KEYS)?;
        if auth.is_set() {
            add_login(&mut registries, host, &auth)?;
        }
        registries.tls.push((host.to_owned(), read_tls(&tls, dir)?));
    }
    // k3s parses `auths` but passes only `configs` on to containerd. Using these logins would give every pod
    // credentials that it did not have under k3s.
    if !auths.hosts()?.is_empty() {
        let warning = auths.describe("ignored, as in k3s; move these logins to `configs`");
        registries.warnings.push(warning);
    }
    Ok(registries)
}

fn read_mirrors(registry: &str, entry: &Field) -> Result<Mirrors> {
    let [endpoints, rewrites] = entry.fields(MIRROR_KEYS)?;
    let mut mirrors = Mirrors::default();
    for item in endpoints.items()? {
        if let Some(endpoint) = item.text()? {
            check_mirror(registry, endpoint).map_err(|error| item.invalid(error))?;
            mirrors.endpoints.push(endpoint.to_owned());
        }
    }
    for (pattern, entry) in rewrites.patterns()? {
        let Some(replacement) = entry.text()? else {
            return Err(entry.wrong_type("a pattern with its replacement"));
        };
        let pattern = Regex::new(pattern).map_err(|error| entry.invalid(error))?;
        mirrors.rewrites.push((pattern, replacement.to_owned()));
    }
    Ok(mirrors)
}

fn add_login(registries: &mut Registries, host: &str, login: &Field) -> Result<()> {
    if host.contains(['*', '?']) {
        return Err(login.invalid("a login needs the name of its host"));
    }
    let [username, password, auth, identity_token] = login.fields(LOGIN_KEYS)?;
    let entry = json!({
        "username": username.text()?,
        "password": password.text()?,
        "auth": auth.text()?,
        "identitytoken": identity_token.text()?,
    });
    let is_filled = |name: &str| entry[name].as_str().is_some_and(|text| !text.is_empty());
    if is_filled("password") && !["username", "auth", "identitytoken"].into_iter().any(is_filled) {
        let warning = password.describe("ignored, because the login has no username");
        registries.warnings.push(warning);
    }
    let config = json!({"auths": {host: entry}}).to_string();
    let added = registries.logins.add_docker_config(config.as_bytes());
    added.map_err(|error| auth.invalid(error.root_cause()))
}

fn read_tls(tls: &Field, dir: &Path) -> Result<TlsSettings> {
    let [authority, certificate, key, skips_verification] = tls.fields(TLS_KEYS)?;
    Ok(TlsSettings {
        authority: existing_file(&authority, dir)?,
        client: match (existing_file(&certificate, dir)?, existing_file(&key, dir)?) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err(tls.invalid("give both cert_file and key_file")),
        },
        skips_verification: skips_verification.switch()?.unwrap_or(false),
    })
}

fn existing_file(field: &Field, dir: &Path) -> Result<Option<PathBuf>> {
    let Some(text) = field.text()?.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let path = user_path::resolve(dir, text.as_ref()).map_err(|error| field.invalid(error))?;
    match std::fs::File::open(&path) {
        Ok(_) => Ok(Some(path)),
        Err(source) => Err(RegistriesError::Open {
            line: field.line(),
            key: field.key(),
            path,
            source,
        }),
    }
}
