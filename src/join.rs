//! Joins a cluster: the token pins the cluster's CA, and the CA signs our key.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http_body_util::Full;
use hyper::{Request, body::Bytes};
use kube::config::Kubeconfig;
use rustls::{
    Error, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::ServerName,
    server::ParsedCertificate,
};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use skiff_control::pki::{self, Pki, ServerEndpoint};
use skiff_node_agent::{
    Displaced,
    tls::{PresentedChain, RuleVerifier},
};

use crate::{executor, paths::Paths, server_url::authority, settings::FixedSettings};

/// Timeout for a server's response; a hung server counts as unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// Length of a SHA-256 hash in hexadecimal.
const PIN_DIGITS: usize = 64;

const NODE_USER_PREFIX: &str = "system:node:";

/// The credentials that a node gets by joining.
pub struct NodeCredentials {
    key_pem: String,
    /// The name by which the server identifies our key.
    pub key: String,
    pub node: String,
    certificate_pem: String,
    /// The CAs that the node trusts.
    ca_pem: String,
    /// The URL that it joined.
    server: String,
}

impl NodeCredentials {
    /// Loads the kubeconfig that joining or `skiff up` wrote; `None` if there is none yet.
    pub fn load(paths: &Paths) -> Result<Option<Self>> {
        const NO_USER: &str = "the node's kubeconfig has no valid user";
        const NO_KEY: &str = "the node's kubeconfig has no valid client key";
        let path = paths.node_kubeconfig();
        if !crate::paths::exists(&path)? {
            return Ok(None);
        }
        let kubeconfig = Kubeconfig::read_from(&path).with_context(|| format!("read {path:?}"))?;
        let user = kubeconfig.auth_infos.into_iter().next().context(NO_USER)?;
        let node = user.name.strip_prefix(NODE_USER_PREFIX).context(NO_USER)?;
        let keys = user.auth_info.context(NO_KEY)?;
        let first = kubeconfig.clusters.into_iter().next();
        let cluster = first.and_then(|named| named.cluster).unwrap_or_default();
        // A certificate that does not decode is empty. It is then valid for no token, and the node joins
        // again.
        let decode = |data: Option<String>| String::from_utf8(BASE64_STANDARD.decode(data?).ok()?).ok();
        let data = keys.client_key_data.context(NO_KEY)?;
        let pem = BASE64_STANDARD.decode(data.expose_secret()).context(NO_KEY)?;
        let key_pem = String::from_utf8(pem).context(NO_KEY)?;
        let key = rcgen::KeyPair::from_pem(&key_pem).context(NO_KEY)?;
        Ok(Some(Self {
            key: pki::key_name(&key),
            key_pem,
            node: node.to_owned(),
            certificate_pem: decode(keys.client_certificate_data).unwrap_or_default(),
            ca_pem: decode(cluster.certificate_authority_data).unwrap_or_default(),
            server: cluster.server.unwrap_or_default(),
        }))
    }

    /// Like [`Self::load`], but takes a corrupt file for none, so that joining again replaces it. Fails if
    /// the file cannot be read, because it may hold the only key of the node.
    pub fn load_unless_corrupt(paths: &Paths) -> Result<Option<Self>> {
        let path = paths.node_kubeconfig();
        crate::paths::if_present(std::fs::read(&path)).with_context(|| format!("read {path:?}"))?;
        Ok(Self::load(paths).ok().flatten())
    }

    /// Returns whether `url` is the server that the node joined.
    pub fn has_server(&self, url: &str) -> bool {
        authority(url).ok() == authority(&self.server).ok()
    }

    /// Returns whether the node has an unexpired certificate of the cluster that a token is for.
    pub fn is_valid_for(&self, token: &str) -> bool {
        let authorities = pem::parse_many(&self.ca_pem).unwrap_or_default();
        let is_trusted = |pin: &str| authorities.iter().any(|ca| pki::der_pin(ca.contents()) == pin);
        let own = x509_parser::pem::parse_x509_pem(self.certificate_pem.as_bytes());
        pin(token, 'K').is_ok_and(is_trusted)
            && own.is_ok_and(|(_, pem)| pem.parse_x509().is_ok_and(|own| own.validity().is_valid()))
    }
}

/// Requests a certificate for `node` from the server at `url`, and writes the agent's kubeconfig and the
/// cluster's settings. A node that joins again keeps its key: a different key would be refused the name.
pub fn join(paths: &Paths, url: &str, token: &str, node: &str, node_ip: Option<IpAddr>) -> Result<()> {
    let pin = pin(token, 'K').context("a node token is required (run `skiff token` on a server)")?;
    let authority = authority(url)?;
    // A displaced node must not rejoin: a server that was restored from a backup would give it the name back.
    if let Some(displaced) = displacement(paths)?.filter(|displaced| displaced.node == node) {
        return Err(displaced.into());
    }
    let (key, csr) = request(paths, node)?;
    let body = |local: IpAddr| {
        let address = node_ip.unwrap_or(local);
        json!({"token": token, "node": node, "csr": csr, "address": address, "source": local})
    };
    let answer = executor::runtime()?
        .block_on(post(&authority, pin, "/skiff/v1/join", body))
        .with_context(|| format!("join {url}"))?;
    let ca_pem = answer["authorities"].as_str();
    let ca_pem = ca_pem.context("the server's response has no CA certificate")?;
    let certificate_pem = answer["certificate"]
        .as_str()
        .context("the server's response has no certificate")?
        .to_owned();
    let fixed: FixedSettings = serde_json::from_value(answer["cluster"].clone())
        .context("the server's response does not describe the cluster")?;
    // The objects of a server in this data directory depend on the recorded settings.
    ensure!(
        !paths.ca_key().exists() || FixedSettings::read(&paths.data)?.is_none_or(|own| own == fixed),
        "{:?} holds a server of a cluster with other address ranges or another domain: give the agent another --data-dir",
        paths.data
    );
    fixed.record(&paths.data)?;
    let url = format!("https://{authority}");
    save(paths, &url, ca_pem, node, certificate_pem, &key)
}

/// Joins the server at `url`, whose keys are in the same data directory.
pub fn join_local(paths: &Paths, url: &str, node: &str) -> Result<()> {
    let pki = Pki::open(&paths.pki())?;
    let (key, csr) = request(paths, node)?;
    let certificate_pem = pki.sign_local_node(node, &csr)?;
    let saved = save(paths, url, &pki.ca_pem(), node, certificate_pem, &key);
    crate::kubeconfig::keep_old_on_full_disk(saved, &paths.node_kubeconfig())
}

/// Makes the server at `url` the first that a stopped node tries.
pub fn set_server(paths: &Paths, url: &str) -> Result<()> {
    let Some(joined) = NodeCredentials::load(paths)?.filter(|joined| !joined.has_server(url)) else {
        return Ok(());
    };
    let key = rcgen::KeyPair::from_pem(&joined.key_pem)?;
    save(
        paths,
        url,
        &joined.ca_pem,
        &joined.node,
        joined.certificate_pem,
        &key,
    )
}

/// Returns the record that this machine's key has lost its node name, if it has.
pub fn displacement(paths: &Paths) -> Result<Option<Displaced>> {
    match NodeCredentials::load_unless_corrupt(paths)? {
        Some(joined) => Ok(Displaced::read(&paths.data.join("agent"), &joined.key)?),
        None => Ok(None),
    }
}

/// Handles `skiff agent --join URL` without a token. A node that has joined needs none; for other nodes this
/// is a usage error.
pub fn without_token(paths: &Paths, url: &str) -> Result<()> {
    let Some(joined) = NodeCredentials::load(paths)? else {
        let message = "--join needs --token-file or --token, because this node has not joined yet\n";
        clap::Error::raw(clap::error::ErrorKind::MissingRequiredArgument, message).exit()
    };
    if !joined.has_server(url) {
        eprintln!(
            "skiff agent: joining {url} needs a token; continuing with {}",
            joined.server
        );
    }
    Ok(())
}

/// Returns the key with which to join as `node`, and a certificate signing request for it. The existing key
/// is kept, unless it was displaced and the name is new.
fn request(paths: &Paths, node: &str) -> Result<(rcgen::KeyPair, String)> {
    let starts_over = displacement(paths)?.is_some_and(|displaced| displaced.node != node);
    let key = match NodeCredentials::load_unless_corrupt(paths)? {
        Some(known) if !starts_over => rcgen::KeyPair::from_pem(&known.key_pem)?,
        _ => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    };
    let csr = rcgen::CertificateParams::default()
        .serialize_request(&key)?
        .pem()?;
    Ok((key, csr))
}

fn save(
    paths: &Paths,
    url: &str,
    ca_pem: &str,
    node: &str,
    certificate_pem: String,
    key: &rcgen::KeyPair,
) -> Result<()> {
    let identity = pki::Identity {
        certificate_pem,
        key_pem: key.serialize_pem(),
    };
    let kubeconfig = pki::kubeconfig(
        ca_pem,
        &[ServerEndpoint::only(url)],
        pki::CLUSTER,
        &format!("{NODE_USER_PREFIX}{node}"),
        &identity,
    );
    pki::write_private(&paths.node_kubeconfig(), &kubeconfig)?;
    Ok(())
}

/// Returns the hash of the CA certificate from a token that starts with `letter`.
pub fn pin(token: &str, letter: char) -> Result<&str> {
    let (head, secret) = token.split_once("::").unwrap_or((token, ""));
    let Some(pin) = head.strip_prefix(letter) else {
        match head.chars().next() {
            Some('K') if !secret.is_empty() => bail!("this is a node token"),
            Some('S') if !secret.is_empty() && !head.contains('=') => bail!("this is a server token"),
            _ => bail!("this is not a join token, which starts with {letter}"),
        }
    };
    ensure!(
        !pki::join_token::is_cut_short(secret)
            && pin.len() == PIN_DIGITS
            && pin.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "the token is incomplete or damaged; copy it again"
    );
    Ok(pin)
}

/// Posts JSON to a server whose CA is the pinned one, and returns the response. `body` receives this
/// machine's source address towards that server.
pub async fn post(
    authority: &str,
    pin: &str,
    path: &str,
    body: impl FnOnce(IpAddr) -> Value,
) -> Result<Value> {
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange(authority, pin, path, body))
        .await
        .with_context(|| format!("{authority} did not respond within {RESPONSE_TIMEOUT:?}"))?
}

async fn exchange(
    authority: &str,
    pin: &str,
    path: &str,
    body: impl FnOnce(IpAddr) -> Value,
) -> Result<Value> {
    let address: SocketAddr = tokio::net::lookup_host(authority)
        .await
        .with_context(|| format!("look up {authority}"))?
        .next()
        .ok_or_else(|| anyhow!("{authority} has no address"))?;
    let pin = pin.to_owned();
    let verifier = RuleVerifier::new(move |shown: PresentedChain<'_>| verify_pinned(&pin, shown));
    let config = skiff_socket::tls::client_with(verifier).with_no_client_auth();
    let tcp = tokio::net::TcpStream::connect(address)
        .await
        .with_context(|| format!("connect to {address}"))?;
    let source = tcp.local_addr()?.ip();
    let own = skiff_node_agent::virtual_ip::own_address(source)
        .context("this machine has no address of its own")?;
    let body = body(own).to_string();
    let name = ServerName::try_from("kubernetes").context("server name")?;
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(name, tcp)
        .await
        .map_err(
            |error| match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                // Our verifier's own message, which rustls would call an "unexpected error".
                Some(Error::General(reason)) => anyhow!("{reason}"),
                _ => anyhow!(error).context("TLS"),
            },
        )?;
    let request = Request::post(path)
        .header("host", authority)
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(body)))?;
    let (response, _connection) = skiff_http::connection::send_once(tls, request).await?;
    let status = response.status();
    let bytes = skiff_http::read_body(response.into_body(), MAX_RESPONSE_BYTES).await?;
    if !status.is_success() {
        // If the body is no Status, the HTTP status is the reason.
        let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let reason = body["message"].as_str().map_or(status.to_string(), str::to_owned);
        bail!("the server refuses: {reason}");
    }
    serde_json::from_slice(&bytes).context("parse the server's response")
}

/// Fails unless a server's certificate chain has the pinned CA, and that has signed the server's certificate.
fn verify_pinned(pin: &str, shown: PresentedChain<'_>) -> Result<(), Error> {
    let ca = shown
        .intermediates
        .iter()
        .find(|c| pki::der_pin(c) == pin)
        .ok_or_else(|| Error::General("this is not the cluster that the token is for".into()))?;
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone().into_owned())?;
    let certificate = ParsedCertificate::try_from(shown.certificate)?;
    let algorithms = skiff_socket::tls::ring_provider()
        .signature_verification_algorithms
        .all;
    verify_server_cert_signed_by_trust_anchor(
        &certificate,
        &roots,
        shown.intermediates,
        shown.now,
        algorithms,
    )?;
    verify_server_name(&certificate, shown.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_a_port_has_the_usual_one() {
        let parse = |url: &str| authority(url).unwrap();
        assert_eq!(parse("https://first"), "first:6443");
        assert_eq!(parse("https://first:7443/"), "first:7443");
        assert_eq!(parse("https://[fd00::1]"), "[fd00::1]:6443");
        for wrong in [
            "http://first",
            "https://",
            "https://first:99999",
            "https://first:",
            "https://a@first",
        ] {
            assert!(authority(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_wrong_token_is_described_and_never_quoted() {
        let hash = "ab".repeat(32);
        assert_eq!(pin(&format!("K{hash}::secret"), 'K').unwrap(), hash);
        for (token, letter, words) in [
            (format!("S{hash}::secret"), 'K', "this is a server token"),
            (format!("K{hash}::secret"), 'S', "this is a node token"),
            (format!("K{hash}"), 'K', "incomplete"),
            (format!("K{hash}::{}", &hash[..29]), 'K', "incomplete"),
            (format!("K{hash}::{}", &hash[..37]), 'K', "incomplete"),
            (format!("K{}::secret", &hash[1..]), 'K', "incomplete"),
            (format!("SKIFF_TOKEN=K{hash}::secret"), 'K', "starts with K"),
        ] {
            let message = pin(&token, letter).unwrap_err().to_string();
            assert!(
                message.contains(words) && !message.contains("secret"),
                "{message}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_hangs_is_given_up() {
        // The listener accepts connections and never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let error = post(&address, "", "/", |_| Value::Null).await.unwrap_err();
        assert!(error.to_string().contains("did not respond"), "{error:#}");
    }

    #[test]
    fn a_new_key_replaces_a_corrupt_kubeconfig_but_not_an_unreadable_one() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        let file = paths.node_kubeconfig();
        std::fs::write(&file, "corrupt").unwrap();
        assert!(request(&paths, "first").is_ok());
        std::fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&file, &file).unwrap();
        assert!(request(&paths, "first").is_err());
    }
}
