//! The administrator's settings. No API object can change them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use instant_acme::ExternalAccountKey;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use skiff_http::outside::{self, Client, Deadline, Options};
use skiff_socket::tls::Authorities;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const CLIENT_OPTIONS: Options = Options {
    connect_timeout: REQUEST_TIMEOUT,
    deadline: Deadline::Total(REQUEST_TIMEOUT),
    max_redirects: 0,
    is_https_only: true,
};

/// The settings as they were given.
#[derive(Clone, Debug)]
pub struct Config {
    /// The https URL of the CA's directory.
    pub directory: String,
    /// The account's contact address.
    pub email: Option<String>,
    /// The CAs that verify the directory's server; by default the host's.
    pub ca_file: Option<PathBuf>,
    /// An account that the CA has created by other means.
    pub external_account: Option<ExternalAccount>,
    /// Restricts certificates to these domains and their subdomains. An empty list allows all.
    pub domains: Vec<String>,
    /// The most new certificates per namespace in seven days. Renewals do not count.
    pub weekly_limit: u16,
}

/// An external account binding (RFC 8555, section 7.3.4).
#[derive(Clone, Debug)]
pub struct ExternalAccount {
    /// The key's identifier.
    pub key_id: String,
    /// The file that holds the HMAC key in base64url.
    pub key_file: PathBuf,
}

/// An unusable [`Config`].
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ConfigError {
    #[error("read {path:?}")]
    Read { path: PathBuf, source: io::Error },
    #[error("--acme-ca-file {0:?} has no PEM certificate")]
    NoCertificate(PathBuf),
    #[error("this host has no CA certificates; install ca-certificates, or give --acme-ca-file")]
    NoSystemRoots,
    #[error("--acme-eab-key-file {0:?} does not hold a key in base64url")]
    Key(PathBuf),
    #[error(transparent)]
    Client(#[from] outside::Error),
}

/// A valid [`Config`], with the content of its files.
pub struct Settings {
    pub(crate) config: Config,
    pub(crate) client: Client,
    pub(crate) external_account: Option<ExternalAccountKey>,
}

impl Config {
    /// Reads the files, without contacting the CA.
    ///
    /// # Errors
    /// Names the flag or file to correct.
    pub fn load(self) -> Result<Arc<Settings>, ConfigError> {
        let tls = self.authorities()?.client().with_no_client_auth();
        Ok(Arc::new(Settings {
            client: Client::new(tls, CLIENT_OPTIONS)?,
            external_account: self
                .external_account
                .as_ref()
                .map(ExternalAccount::load)
                .transpose()?,
            config: self,
        }))
    }

    fn authorities(&self) -> Result<Authorities, ConfigError> {
        let authorities = match &self.ca_file {
            Some(path) => Authorities::only(
                CertificateDer::pem_slice_iter(&read(path)?)
                    .map_while(|certificate| {
                        certificate
                            .inspect_err(
                                |error| tracing::warn!(?path, %error, "ignoring the rest of a CA file"),
                            )
                            .ok()
                    })
                    .collect(),
            ),
            None => Authorities::host(),
        };
        if authorities.is_empty() {
            return Err(self
                .ca_file
                .clone()
                .map_or(ConfigError::NoSystemRoots, ConfigError::NoCertificate));
        }
        Ok(authorities)
    }
}

impl ExternalAccount {
    fn load(&self) -> Result<ExternalAccountKey, ConfigError> {
        let mut text = read(&self.key_file)?;
        text.retain(|byte| !byte.is_ascii_whitespace() && *byte != b'=');
        let key = BASE64_URL_SAFE_NO_PAD
            .decode(text)
            .ok()
            .filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| ConfigError::Key(self.key_file.clone()))?;
        Ok(ExternalAccountKey::new(self.key_id.clone(), &key))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, ConfigError> {
    fs::read(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })
}
