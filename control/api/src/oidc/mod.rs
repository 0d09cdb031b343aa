//! OpenID Connect: authenticates the tokens of the configured issuers, and follows changes of
//! `--authentication-config`.

mod keys;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::future::{join, join_all};
pub use skiff_auth::oidc::{ALGORITHMS, Rules};
use skiff_auth::{
    User,
    oidc::{
        AnonymousAccess, Authenticator, Configuration, FileError, UnverifiedToken, has_certificate,
        is_issuer_url,
    },
};

use crate::storage::Storage;
use keys::IssuerKeys;
pub(crate) use keys::VerifyError;

/// The pause between two reads of the file.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The issuers whose ID tokens are accepted.
#[derive(Clone, Debug)]
pub enum Config {
    /// One issuer, from the `--oidc-*` flags.
    Flags {
        /// The accepted tokens and their mapping to users.
        rules: Box<Rules>,
        /// The CAs of the issuer's HTTPS certificate, in PEM; `None`: those of this host.
        ca_file: Option<PathBuf>,
    },
    /// The issuers of an AuthenticationConfiguration.
    File(PathBuf),
}

/// Why a [`Config`] is unusable.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The issuer URL is malformed.
    #[error("--oidc-issuer-url {0:?} must be an https URL without a user, query or fragment")]
    Url(String),
    /// The CA file cannot be read.
    #[error("read --oidc-ca-file {0:?}")]
    ReadCa(PathBuf, #[source] io::Error),
    /// The CA file is not PEM.
    #[error("--oidc-ca-file {0:?} contains no PEM certificate")]
    NoCertificate(PathBuf),
    /// The AuthenticationConfiguration cannot be read.
    #[error("read --authentication-config {0:?}")]
    ReadFile(PathBuf, #[source] io::Error),
    /// The AuthenticationConfiguration is not valid.
    #[error("--authentication-config {0:?}")]
    InvalidFile(PathBuf, #[source] FileError),
    /// A reloaded AuthenticationConfiguration has another `anonymous` section, which kube-apiserver refuses
    /// too.
    #[error("a change of `anonymous` in --authentication-config {0:?} needs a restart of the server")]
    AnonymousChanged(PathBuf),
}

/// The authenticators in force.
pub(crate) struct Oidc {
    issuers: ArcSwap<Vec<(Authenticator, Arc<IssuerKeys>)>>,
    anonymous: AnonymousAccess,
    /// The AuthenticationConfiguration, with the content that it had at the start.
    file: Option<(PathBuf, Vec<u8>)>,
}

impl Oidc {
    /// Checks the configuration, without contacting an issuer. `own_issuers` are those of ServiceAccounts.
    pub(crate) fn new(config: Config, own_issuers: &[String]) -> Result<Self, ConfigError> {
        let (configuration, file) = match config {
            Config::Flags { rules, ca_file } => (from_flags(*rules, ca_file)?, None),
            Config::File(path) => {
                let text = read(&path).map_err(|error| ConfigError::ReadFile(path.clone(), error))?;
                (parse(&path, &text, own_issuers)?, Some((path, text)))
            }
        };
        let oidc = Self {
            issuers: ArcSwap::default(),
            anonymous: configuration.anonymous,
            file,
        };
        oidc.replace(configuration.authenticators);
        Ok(oidc)
    }

    /// Whether a request for this path may come without credentials.
    pub(crate) fn allows_anonymous(&self, path: &str) -> bool {
        match &self.anonymous {
            AnonymousAccess::Everywhere => true,
            AnonymousAccess::Only(paths) => paths.iter().any(|allowed| allowed == path),
        }
    }

    /// Returns the user or the reason for a refusal; `None` if the token names none of the issuers.
    pub(crate) async fn verify(&self, token: &[u8]) -> Option<Result<User, VerifyError>> {
        let issuers = self.issuers.load_full();
        let (authenticator, keys, attempt) = {
            let parsed = UnverifiedToken::parse(token)?;
            let (authenticator, keys) = issuers
                .iter()
                .find(|(authenticator, _)| authenticator.recognizes(&parsed))?;
            (authenticator, keys, keys.attempt(authenticator, &parsed))
        };
        keys.conclude(attempt, authenticator, token).await
    }

    /// Keeps the issuers and their keys current, until the future is dropped.
    pub(crate) async fn follow(&self, storage: &Storage) {
        let Some((path, text)) = &self.file else {
            self.follow_keys().await;
            return;
        };
        let mut known = Some(text.clone());
        loop {
            let changed = tokio::select! {
                () = self.follow_keys() => return,
                changed = next_change(path, &mut known) => changed,
            };
            match changed.and_then(|text| self.reload(path, &text, storage.tokens().audiences())) {
                Ok(()) => tracing::info!(?path, "reloaded the authentication configuration"),
                Err(error) => {
                    let error = skiff_support::chain(&error);
                    tracing::error!(error, "the previous authentication configuration stays in force");
                }
            }
        }
    }

    /// Follows the keys of the present issuers. It never returns, even if there are none.
    async fn follow_keys(&self) {
        let issuers = self.issuers.load_full();
        let following = join_all(issuers.iter().map(|(_, keys)| keys.follow()));
        join(following, std::future::pending::<()>()).await;
    }

    fn reload(&self, path: &Path, text: &[u8], own_issuers: &[String]) -> Result<(), ConfigError> {
        let configuration = parse(path, text, own_issuers)?;
        if configuration.anonymous != self.anonymous {
            return Err(ConfigError::AnonymousChanged(path.to_owned()));
        }
        self.replace(configuration.authenticators);
        Ok(())
    }

    /// Replaces the authenticators. An unchanged issuer keeps its keys, so a reload during its outage locks
    /// nobody out.
    fn replace(&self, authenticators: Vec<Authenticator>) {
        let before = self.issuers.load_full();
        let with_keys = |new: Authenticator| {
            let keys = match before.iter().find(|(old, _)| old.issuer == new.issuer) {
                Some((_, keys)) => keys.clone(),
                None => Arc::new(IssuerKeys::new(new.issuer.clone())),
            };
            (new, keys)
        };
        self.issuers
            .store(Arc::new(authenticators.into_iter().map(with_keys).collect()));
    }
}

fn from_flags(rules: Rules, ca_file: Option<PathBuf>) -> Result<Configuration, ConfigError> {
    if !is_issuer_url(&rules.issuer_url) {
        return Err(ConfigError::Url(rules.issuer_url));
    }
    let mut authenticator = Authenticator::from(rules);
    if let Some(path) = ca_file {
        authenticator.issuer.authorities = match fs::read(&path) {
            Ok(pem) if has_certificate(&pem) => pem,
            Ok(_) => return Err(ConfigError::NoCertificate(path)),
            Err(error) => return Err(ConfigError::ReadCa(path, error)),
        };
    }
    Ok(Configuration {
        authenticators: vec![authenticator],
        ..Configuration::default()
    })
}

fn parse(path: &Path, text: &[u8], own_issuers: &[String]) -> Result<Configuration, ConfigError> {
    Configuration::parse(text, own_issuers).map_err(|error| ConfigError::InvalidFile(path.to_owned(), error))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("it must be a regular file of at most 1 MiB"));
    }
    fs::read(path)
}

/// Waits until the file differs from `known`, which is `None` while it is unreadable, and updates that. A
/// change counts once two reads agree, because a half-written file may be valid and lack its last rules.
async fn next_change(path: &Path, known: &mut Option<Vec<u8>>) -> Result<Vec<u8>, ConfigError> {
    let mut previous = known.clone();
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let owned = path.to_owned();
        let reading = tokio::task::spawn_blocking(move || read(&owned));
        let result = reading.await.unwrap_or_else(|error| Err(error.into()));
        let current = result.as_ref().ok().cloned();
        if current == previous && current != *known {
            *known = current;
            return result.map_err(|error| ConfigError::ReadFile(path.to_owned(), error));
        }
        previous = current;
    }
}
