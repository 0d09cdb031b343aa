//! A certificate with the names that it is valid for.

use std::{collections::HashSet, sync::Arc};

use skiff_ingress::{Certificate, Host};
use x509_parser::extensions::GeneralName;

/// A certificate and its DNS names. They are parsed once, because each rebuild of the routes checks them
/// against many hosts.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NamedCertificate {
    pub certificate: Certificate,
    /// The DNS subject alternative names, in lowercase.
    names: Arc<HashSet<String>>,
}

impl From<Certificate> for NamedCertificate {
    fn from(certificate: Certificate) -> Self {
        let mut names = HashSet::new();
        // A certificate whose names cannot be parsed is valid for no host.
        if let Ok((_, leaf)) = x509_parser::parse_x509_certificate(certificate.leaf())
            && let Ok(Some(extension)) = leaf.subject_alternative_name()
        {
            for name in &extension.value.general_names {
                if let GeneralName::DNSName(name) = name {
                    names.insert(name.to_ascii_lowercase());
                }
            }
        }
        Self {
            certificate,
            names: Arc::new(names),
        }
    }
}

impl NamedCertificate {
    /// Whether the names cover `host`, which the API has checked to be lowercase. Always true for
    /// [`Host::Any`].
    pub fn is_valid_for(&self, host: &Host) -> bool {
        let has_wildcard = |domain: &str| self.names.contains(&format!("*.{domain}"));
        match host {
            Host::Any => true,
            Host::Wildcard(domain) => has_wildcard(domain),
            Host::Exact(name) => {
                self.names.contains(name)
                    || name
                        .split_once('.')
                        .is_some_and(|(_, domain)| has_wildcard(domain))
            }
        }
    }
}
