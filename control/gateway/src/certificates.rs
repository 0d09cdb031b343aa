//! Resolves references to certificates and CAs. Nothing else of a Secret or ConfigMap reaches a node.

use std::{
    collections::{HashMap, HashSet},
    sync::OnceLock,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::CertifiedKey,
};
use serde_json::Value;
use skiff_protocol::gateway::Item;

use crate::{
    Fault, Kind,
    feed::{Items, encode},
    objects::{Objects, Referrer},
    spec::Reference,
};

/// The limit on the certificates and CAs that the objects of one namespace refer to.
const NAMESPACE_BYTES: usize = 32 << 20;
const OVER_LIMIT: &str = "the certificates that this namespace uses exceed 32 MiB";
const TLS_TYPE: &str = "kubernetes.io/tls";

/// A Secret or ConfigMap, which is decoded at its first use.
pub struct Source {
    json: Bytes,
    /// The certificate as an encoded item, or why it is invalid.
    certificate: OnceLock<Result<Bytes, &'static str>>,
    /// The last valid certificate, which stays in service after a bad edit.
    previous: Option<Bytes>,
    roots: OnceLock<Option<String>>,
}

impl Source {
    /// Wraps an object that replaces `old`. Returns `None` if it cannot hold a certificate.
    pub fn new(json: Bytes, old: Option<Self>) -> Option<Self> {
        let text = std::str::from_utf8(&json).ok()?;
        (text.contains("\"ca.crt\"") || text.contains(TLS_TYPE)).then(|| Self {
            json,
            certificate: OnceLock::new(),
            previous: old.and_then(|old| old.certificate.into_inner()?.ok().or(old.previous)),
            roots: OnceLock::new(),
        })
    }

    fn parse_certificate(&self) -> Result<Item, &'static str> {
        // Whatever cannot be decoded is empty, and fails one of the checks below.
        let object: Value = serde_json::from_slice(&self.json).unwrap_or_default();
        if object["type"] != TLS_TYPE {
            return Err("its type is not kubernetes.io/tls");
        }
        let [chain, key] =
            ["tls.crt", "tls.key"].map(|name| decode(&object["data"][name]).unwrap_or_default());
        let certificates = parse_pem(&chain).ok_or("tls.crt has no valid PEM certificate")?;
        let der =
            PrivateKeyDer::from_pem_slice(key.as_bytes()).or(Err("tls.key has no unencrypted PEM key"))?;
        let signer = rustls::crypto::ring::sign::any_supported_type(&der).or(Err(
            "the key is not RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519",
        ))?;
        let matched = CertifiedKey::new(certificates, signer).keys_match();
        matched.or(Err(
            "the first certificate is malformed, or does not match the key",
        ))?;
        Ok(Item::Certificate { chain, key })
    }

    /// Returns `None` if any part of `ca.crt` is invalid, which makes the reference to it unresolved.
    fn parse_roots(&self, kind: Kind) -> Option<String> {
        let object: Value = serde_json::from_slice(&self.json).ok()?;
        let text = match kind {
            Kind::Secret => decode(&object["data"]["ca.crt"])?,
            _ => object["data"]["ca.crt"].as_str()?.to_owned(),
        };
        // The certificates are encoded again, which leaves out a private key in the same file.
        let mut pem = String::new();
        for certificate in parse_pem(&text)? {
            let body = BASE64_STANDARD.encode(&certificate);
            RootCertStore::empty().add(certificate).ok()?;
            pem.extend([
                "-----BEGIN CERTIFICATE-----\n",
                &body,
                "\n-----END CERTIFICATE-----\n",
            ]);
        }
        Some(pem)
    }
}

fn decode(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
}

fn parse_pem(text: &str) -> Option<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    all.ok().filter(|all| !all.is_empty())
}

/// The certificates and CAs that have been resolved.
#[derive(Default)]
pub struct Certificates {
    pub items: Items,
    /// The objects that were looked for, whether they exist or not.
    pub consulted: HashSet<(Kind, String)>,
    bytes_by_namespace: HashMap<String, usize>,
}

/// The key of an item, if there is a usable one, and the first fault. There may be both.
pub type Outcome = (Option<String>, Option<Fault>);

impl Certificates {
    /// Resolves a reference to a TLS Secret. All faults except a missing grant get `reason`.
    pub fn certificate(
        &mut self,
        objects: &Objects,
        from: Referrer<'_>,
        reference: &Reference,
        reason: &'static str,
    ) -> Outcome {
        let fault =
            |cause: &str| Fault::new(reason, format!("certificate {}: {cause}", reference.key(from.1)));
        if reference.kind_or(Kind::Secret) != Some(Kind::Secret) {
            return (None, Some(fault("only Secrets are supported")));
        }
        let name = match objects.permit(from, Kind::Secret, reference) {
            Ok(name) => name,
            Err(fault) => return (None, Some(fault)),
        };
        let key = format!("certificate/{name}");
        let Some(source) = self.consult(objects, (Kind::Secret, name)) else {
            return (
                None,
                Some(fault("there is no such Secret of type kubernetes.io/tls")),
            );
        };
        let parsed = source
            .certificate
            .get_or_init(|| Ok(encode(&key, source.parse_certificate()?)));
        let line = parsed.as_ref().ok().or(source.previous.as_ref());
        if let Some(line) = line
            && !self.add(from.1, &key, line.len(), || line.clone())
        {
            return (None, Some(fault(OVER_LIMIT)));
        }
        (line.map(|_| key), parsed.as_ref().err().map(|cause| fault(cause)))
    }

    /// Joins the CAs of all valid `references` into one item. `wrong_kind` is the reason for an unsupported
    /// kind.
    pub fn roots(
        &mut self,
        objects: &Objects,
        from: Referrer<'_>,
        references: &[Reference],
        wrong_kind: &'static str,
    ) -> Outcome {
        const INVALID: &str = "InvalidCACertificateRef";
        let mut key = "roots".to_owned();
        let mut parts = Vec::new();
        let mut first_fault = None;
        for reference in references {
            let mut resolve = || {
                let Some(kind @ (Kind::ConfigMap | Kind::Secret)) = reference.kind_or(Kind::ConfigMap) else {
                    return Err(Fault::new(
                        wrong_kind,
                        format!("CA {} is not a ConfigMap or Secret", reference.name),
                    ));
                };
                let name = objects.permit(from, kind, reference)?;
                let source = self.consult(objects, (kind, name.clone()));
                let pem = source
                    .and_then(|source| source.roots.get_or_init(|| source.parse_roots(kind)).as_deref());
                let message = format!(
                    "there is no {} {name} with valid certificates in ca.crt",
                    kind.name()
                );
                parts.push(pem.ok_or(Fault::new(INVALID, message))?);
                key.extend(["/", kind.name(), "/", &name]);
                Ok(())
            };
            first_fault = first_fault.or(resolve().err());
        }
        if parts.is_empty() {
            return (None, first_fault.or(Some(Fault::new(INVALID, "no CA is named"))));
        }
        let size = parts.iter().map(|pem| pem.len()).sum();
        if !self.add(from.1, &key, size, || encode(&key, Item::Roots(parts.concat()))) {
            return (None, Some(Fault::new(INVALID, OVER_LIMIT)));
        }
        (Some(key), first_fault)
    }

    fn consult<'a>(&mut self, objects: &'a Objects, key: (Kind, String)) -> Option<&'a Source> {
        let source = objects.sources.get(&key);
        self.consulted.insert(key);
        source
    }

    /// Adds an item and charges its size to the namespace. Returns false if the namespace has no room for a
    /// new item.
    fn add(&mut self, namespace: &str, key: &str, size: usize, line: impl FnOnce() -> Bytes) -> bool {
        if !self.items.contains_key(key) {
            let used = self.bytes_by_namespace.entry(namespace.to_owned()).or_default();
            if *used + size > NAMESPACE_BYTES {
                return false;
            }
            *used += size;
            self.items.insert(key.into(), line());
        }
        true
    }
}
