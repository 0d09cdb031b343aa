//! The node's certificate, which is renewed in process.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Request;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Config,
    api::{Patch, PatchParams},
    client::ConfigExt as _,
    config::{KubeConfigOptions, Kubeconfig},
};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use skiff_protocol::names::pki::AUTHORITY;
use skiff_support::AtomicFile;
use tokio::sync::watch;
use tracing::{info, warn};

use super::TlsSource;
use crate::connection::{RENEW_PATH, Transport};

/// How often the certificate's expiry is checked. It is polled because clocks jump, and machines sleep for
/// weeks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The node's identity, from its kubeconfig. It is renewed before it expires, and when the cluster's CA
/// changes.
pub(crate) struct NodeIdentity {
    kubeconfig: PathBuf,
    node: String,
    tls: TlsSource,
    renewals: watch::Sender<u64>,
    /// The issuing CA, as last reported in the Node's annotation.
    reported_ca: Option<String>,
}

impl NodeIdentity {
    /// Reads the kubeconfig of this node.
    pub(crate) async fn open(kubeconfig: PathBuf, node: String) -> anyhow::Result<(Self, Config)> {
        let config = read(&kubeconfig).await?;
        let tls = config.rustls_client_config().context("TLS of the kubeconfig")?;
        let identity = Self {
            kubeconfig,
            node,
            tls: TlsSource::fixed(tls),
            renewals: watch::Sender::new(0),
            reported_ca: None,
        };
        Ok((identity, config))
    }

    /// Returns a receiver that changes whenever the kubeconfig gets a new certificate.
    pub(crate) fn renewals(&self) -> watch::Receiver<u64> {
        self.renewals.subscribe()
    }

    /// Returns the source of the current TLS configuration.
    pub(crate) fn tls(&self) -> TlsSource {
        self.tls.clone()
    }

    /// Renews the certificate in the last third of its lifetime, and when the cluster announces CAs that
    /// differ from those of the kubeconfig.
    pub(crate) async fn run(
        mut self,
        transport: Arc<Transport>,
        mut announced: watch::Receiver<Option<String>>,
    ) {
        loop {
            let authorities = announced.borrow_and_update().clone();
            let pause = match self
                .reconcile(&transport, authorities.as_deref(), SystemTime::now())
                .await
            {
                Ok(pause) => pause,
                Err(error) => {
                    warn!(
                        error = format!("{error:#}"),
                        "failed to renew this node's certificate"
                    );
                    skiff_support::backoff::jittered(RETRY_DELAY)
                }
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Ok(()) = announced.changed() => {}
            }
        }
    }

    async fn reconcile(
        &mut self,
        transport: &Arc<Transport>,
        announced: Option<&str>,
        now: SystemTime,
    ) -> anyhow::Result<Duration> {
        let mut held = skiff_tasks::offload::in_place(|| std::fs::read_to_string(&self.kubeconfig))
            .context("read the kubeconfig")?;
        // Pins that cannot be read are reported below.
        let is_new = announced.is_some_and(|announced| pins(&held).is_ok_and(|held| held != announced));
        let certificate = decode(field(&held, CERTIFICATE)?)?;
        if is_new || is_due(&certificate, now)? {
            held = self.renew(transport, &held, None).await?;
        } else if is_postdated(&certificate, now)? {
            held = self.renew(transport, &held, Some(now)).await?;
        }
        let known = pins(&held)?;
        if let Some(announced) = announced.filter(|announced| *announced != known) {
            anyhow::bail!("the server does not have the keys {announced} yet");
        }
        let issuer = known.split(',').next().map(str::to_owned);
        // Only a cluster that announces its CAs asks nodes which they have.
        if announced.is_some() && self.reported_ca != issuer {
            let nodes = kube::Api::<Node>::all(transport.client());
            let Some(node) = nodes.get_opt(&self.node).await.context("get the Node")? else {
                // It is about to be registered.
                return Ok(RETRY_DELAY);
            };
            let annotated = node
                .metadata
                .annotations
                .and_then(|mut all| all.remove(AUTHORITY));
            let body = serde_json::json!({ "metadata": { "annotations": { AUTHORITY: issuer } } });
            if annotated != issuer {
                nodes
                    .patch(&self.node, &PatchParams::default(), &Patch::Merge(body))
                    .await
                    .context("report the CA of this node's certificate")?;
            }
            self.reported_ca = issuer;
        }
        Ok(CHECK_INTERVAL)
    }

    /// Requests a certificate and starts to use it. Returns the new kubeconfig.
    ///
    /// A certificate that starts after `valid_at` is discarded: using it would close connections that a wrong
    /// clock cannot open again.
    async fn renew(
        &self,
        transport: &Arc<Transport>,
        held: &str,
        valid_at: Option<SystemTime>,
    ) -> anyhow::Result<String> {
        // The key is kept, because the cluster identifies this node by it.
        let key = rcgen::KeyPair::from_pem(&decode(field(held, KEY)?)?).context("key")?;
        let csr = rcgen::CertificateParams::default()
            .serialize_request(&key)?
            .pem()?;
        let body = serde_json::to_vec(&serde_json::json!({ "csr": csr }))?;
        let client = transport.client();
        let request = Request::post(RENEW_PATH).body(body)?;
        let answer: serde_json::Value = client.request(request).await.context("request a certificate")?;
        let certificate = answer["certificate"]
            .as_str()
            .context("the response has no certificate")?;
        if let Some(now) = valid_at
            && is_postdated(certificate, now)?
        {
            anyhow::bail!("this node is more than a day behind the server; synchronize the two clocks");
        }
        let mut text = held.replace(field(held, CERTIFICATE)?, &BASE64_STANDARD.encode(certificate));
        if let Some(authorities) = answer["authorities"].as_str() {
            text = text.replace(field(held, CA)?, &BASE64_STANDARD.encode(authorities));
        }
        skiff_tasks::offload::in_place(|| write_private(&self.kubeconfig, &text))?;
        let fresh = read(&self.kubeconfig).await?;
        self.tls
            .set(fresh.rustls_client_config().context("TLS of the kubeconfig")?);
        transport.reconnect();
        self.renewals.send_modify(|count| *count += 1);
        info!("this node's certificate is renewed");
        Ok(text)
    }
}

const CA: &str = "certificate-authority-data: ";
const CERTIFICATE: &str = "client-certificate-data: ";
const KEY: &str = "client-key-data: ";

async fn read(kubeconfig: &Path) -> anyhow::Result<Config> {
    let parsed =
        Kubeconfig::read_from(kubeconfig).with_context(|| format!("read kubeconfig {kubeconfig:?}"))?;
    Config::from_custom_kubeconfig(parsed, &KubeConfigOptions::default())
        .await
        .with_context(|| format!("kubeconfig {kubeconfig:?}"))
}

/// Returns a field of a kubeconfig that joining wrote, with each field on one line.
fn field<'a>(kubeconfig: &'a str, name: &str) -> anyhow::Result<&'a str> {
    let (_, rest) = kubeconfig
        .split_once(name)
        .with_context(|| format!("the kubeconfig has no {name}"))?;
    Ok(rest.lines().next().unwrap_or_default().trim())
}

fn decode(base64: &str) -> anyhow::Result<String> {
    Ok(String::from_utf8(BASE64_STANDARD.decode(base64)?)?)
}

/// Returns the CAs of a kubeconfig in the form that a cluster announces: comma-separated hex SHA-256 digests.
fn pins(kubeconfig: &str) -> anyhow::Result<String> {
    use sha2::Digest as _;
    let bundle = decode(field(kubeconfig, CA)?)?;
    let pins: Result<Vec<String>, _> = CertificateDer::pem_slice_iter(bundle.as_bytes())
        .map(|der| der.map(|der| hex::encode(sha2::Sha256::digest(&der))))
        .collect();
    Ok(pins.map_err(|error| anyhow::anyhow!("CA: {error}"))?.join(","))
}

/// Whether a certificate (PEM) is in the last third of its lifetime, or has expired.
fn is_due(pem: &str, now: SystemTime) -> anyhow::Result<bool> {
    let (age, lifetime) = age_and_lifetime(pem, now)?;
    Ok(age > lifetime - lifetime / 3)
}

/// Whether a certificate (PEM) is not valid yet, as when its issuer's clock was ahead.
fn is_postdated(pem: &str, now: SystemTime) -> anyhow::Result<bool> {
    Ok(age_and_lifetime(pem, now)?.0 < 0)
}

/// Returns the seconds from the start of a certificate (PEM) to `now`, and to its end.
fn age_and_lifetime(pem: &str, now: SystemTime) -> anyhow::Result<(i64, i64)> {
    let der =
        CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| anyhow::anyhow!("certificate: {e}"))?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).context("certificate")?;
    let validity = certificate.validity();
    let from = validity.not_before.timestamp();
    let to = validity.not_after.timestamp();
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
    Ok((now - from, to - from))
}

fn write_private(path: &Path, text: &str) -> anyhow::Result<()> {
    AtomicFile::new(path)
        .private()
        .write(text)
        .with_context(|| format!("write {path:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn a_certificate_is_due_in_the_last_third_of_its_life_and_after() {
        let now = SystemTime::now();
        let mut params = rcgen::CertificateParams::default();
        params.not_before = now.into();
        params.not_after = (now + 90 * DAY).into();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        for (days, due) in [(0, false), (59, false), (61, true), (100, true), (730, true)] {
            assert_eq!(is_due(&pem, now + days * DAY).unwrap(), due, "after {days} days");
        }
        assert!(!is_postdated(&pem, now).unwrap());
        assert!(is_postdated(&pem, now - DAY).unwrap());
    }

    #[test]
    fn fields_of_a_kubeconfig_are_found_to_the_end_of_their_line() {
        let text = "users:\n- user:\n    client-certificate-data: QUJD\n    client-key-data: REVG\n";
        assert_eq!(decode(field(text, CERTIFICATE).unwrap()).unwrap(), "ABC");
        assert_eq!(decode(field(text, KEY).unwrap()).unwrap(), "DEF");
        assert!(field("", KEY).is_err());
    }
}
