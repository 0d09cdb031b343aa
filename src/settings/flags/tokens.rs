//! The options of a server for ServiceAccount tokens, named as kube-apiserver's.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use clap::builder::NonEmptyStringValueParser;
use skiff_control::{Issuer, SigningKey};

use crate::settings::{
    key::settings,
    values::{absolute, https_url},
};

settings! {
    pub struct TokenArgs {
        /// Issuer of ServiceAccount tokens; may be repeated: new tokens name the first, and all are audiences
        /// of the API server [default: the https URL of kubernetes.default.svc in the cluster's domain]
        #[arg(long, value_name = "ISSUER", value_parser = NonEmptyStringValueParser::new())]
        service_account_issuer: Vec<String> => Remembered,
        /// Address of the tokens' public keys in the discovery document [default: /openid/v1/jwks below the
        /// issuer]
        #[arg(long, value_name = "URL", value_parser = https_url)]
        service_account_jwks_uri: Option<String> => Remembered,
        /// RSA or P-256 key (PEM) that signs ServiceAccount tokens; may be repeated: the first signs, and all
        /// verify; the same on every server [default: the cluster's own key]
        #[arg(long, value_name = "FILE", value_parser = absolute)]
        service_account_signing_key_file: Vec<PathBuf> => Remembered(File),
    }
}

impl TokenArgs {
    /// Returns the issuer's settings, with the keys from their files.
    pub fn issuer(&self) -> Result<Issuer> {
        let mut keys = Vec::new();
        for path in &self.service_account_signing_key_file {
            keys.push(Arc::new(read_signing_key(path)?));
        }
        Ok(Issuer {
            names: self.service_account_issuer.clone(),
            jwks_uri: self.service_account_jwks_uri.clone(),
            keys,
        })
    }
}

pub fn read_signing_key(path: &Path) -> Result<SigningKey> {
    let flag = || format!("--service-account-signing-key-file {path:?}");
    let pem = fs::read_to_string(path).with_context(flag)?;
    SigningKey::parse(&pem).with_context(flag)
}
