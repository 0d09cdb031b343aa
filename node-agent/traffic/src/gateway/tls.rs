//! The parsed certificates and CAs of Gateways. A setting whose certificate or CA is missing fails its
//! connections.

use std::collections::HashMap;

use skiff_ingress::{
    BackendTls, BackendTlsOptions, Certificate, ClientValidation, Roots, SubjectName, Termination,
};
use skiff_protocol::gateway::{self as config, Item};
use tracing::warn;

/// The cache of backend settings is emptied at this size, because nothing else removes those that are no
/// longer used.
const MAX_CACHED: usize = 1024;

#[derive(PartialEq)]
enum ParsedPem {
    Certificate(Certificate),
    Roots(Roots),
}

#[derive(Default)]
pub(super) struct Keyring {
    items: HashMap<String, ParsedPem>,
    /// Backend TLS settings by policy and client certificate. Routes that share a value share their
    /// connections.
    backends: HashMap<(config::BackendTls, Option<String>), BackendTls>,
}

impl Keyring {
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.items.keys()
    }

    /// Sets or removes a certificate or CAs, and ignores other items. Returns whether anything has changed.
    pub fn set(&mut self, key: &str, item: Option<&Item>) -> bool {
        let parsed = match item {
            Some(Item::Certificate { chain, key }) => {
                Some(Certificate::from_pem(chain.as_bytes(), key.as_bytes()).map(ParsedPem::Certificate))
            }
            Some(Item::Roots(pem)) => Some(Roots::from_pem(pem.as_bytes()).map(ParsedPem::Roots)),
            _ => None,
        };
        let parsed = parsed.and_then(|parsed| {
            parsed
                .inspect_err(|error| warn!(key, %error, "a Gateway's certificate is unusable"))
                .ok()
        });
        if self.items.get(key) == parsed.as_ref() {
            return false;
        }
        match parsed {
            Some(parsed) => self.items.insert(key.to_owned(), parsed),
            None => self.items.remove(key),
        };
        self.backends
            .retain(|(tls, identity), _| tls.roots.iter().chain(identity).all(|used| used != key));
        true
    }

    fn certificate(&self, key: &str) -> Option<Certificate> {
        match self.items.get(key)? {
            ParsedPem::Certificate(certificate) => Some(certificate.clone()),
            ParsedPem::Roots(_) => None,
        }
    }

    fn roots(&self, key: &str) -> Option<Roots> {
        match self.items.get(key)? {
            ParsedPem::Roots(roots) => Some(roots.clone()),
            ParsedPem::Certificate(_) => None,
        }
    }

    pub fn termination(&self, listener: &config::Listener) -> Option<Termination> {
        let clients = match &listener.clients {
            Some(clients) => Some(ClientValidation::new(
                self.roots(&clients.roots)?,
                clients.optional,
            )),
            None => None,
        };
        let certificates = listener
            .certificates
            .iter()
            .filter_map(|key| self.certificate(key))
            .collect();
        Some(Termination {
            certificates,
            clients,
        })
    }

    pub fn backend(&mut self, tls: &config::BackendTls, identity: Option<&str>) -> Option<BackendTls> {
        let key = (tls.clone(), identity.map(str::to_owned));
        if let Some(known) = self.backends.get(&key) {
            return Some(known.clone());
        }
        let uris = tls.uris.iter().cloned().map(SubjectName::Uri);
        let new = BackendTls::new(BackendTlsOptions {
            server_name: Some(tls.hostname.clone()),
            roots: Some(match &tls.roots {
                Some(key) => self.roots(key)?,
                None => Roots::system(),
            }),
            subject_names: tls
                .dns_names
                .iter()
                .cloned()
                .map(SubjectName::Dns)
                .chain(uris)
                .collect(),
            identity: match identity {
                Some(key) => Some(self.certificate(key)?),
                None => None,
            },
        });
        if self.backends.len() == MAX_CACHED {
            self.backends.clear();
        }
        self.backends.insert(key, new.clone());
        Some(new)
    }
}
