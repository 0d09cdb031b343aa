//! Mutual TLS between agents, with the node certificates that the cluster's CA has signed.
//!
//! The relay uses the TLS records of rustls. Encrypting in place would save copies, but every audit would
//! then have to cover skiff's own nonces and key updates.

use std::{io, sync::Arc};

use anyhow::Context as _;
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use skiff_protocol::names::peer::TRANSFER_PROTOCOL;
use skiff_socket::{
    BufferedSocket,
    tls::{PresentedChain, RuleVerifier},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Connection;

/// The prefix of the common name in a node's certificate.
const NODE_PREFIX: &str = "system:node:";

/// The relay's protocol and its version, as ALPN names them.
pub(super) const PROTOCOL: &str = "skiff-relay/4";

/// The other agent does not speak [`PROTOCOL`].
#[derive(Debug, thiserror::Error)]
#[error(
    "no common relay protocol version (this agent speaks {PROTOCOL}); upgrade the node that runs the older skiff"
)]
struct NoCommonVersion;

/// A node's TLS identity, as client and as server.
pub(super) struct Identity {
    pub server: Arc<ServerConfig>,
    certificates: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    verifier: Arc<dyn ClientCertVerifier>,
    provider: Arc<CryptoProvider>,
}

impl Identity {
    /// Reads the identity from the node's kubeconfig.
    pub fn from_kubeconfig(kubeconfig: &kube::config::Kubeconfig) -> anyhow::Result<Self> {
        use base64::{Engine as _, prelude::BASE64_STANDARD};
        use secrecy::ExposeSecret as _;
        let cluster = kubeconfig
            .clusters
            .first()
            .and_then(|named| named.cluster.as_ref());
        let user = kubeconfig
            .auth_infos
            .first()
            .and_then(|named| named.auth_info.as_ref());
        let cluster = cluster.context("a cluster")?;
        let user = user.context("a user")?;
        let decode = |text: &str| BASE64_STANDARD.decode(text).context("base64");
        let ca = decode(cluster.certificate_authority_data.as_deref().context("the CA")?)?;
        let certificate = decode(
            user.client_certificate_data
                .as_deref()
                .context("the certificate")?,
        )?;
        let key = decode(user.client_key_data.as_ref().context("the key")?.expose_secret())?;
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(&ca) {
            roots.add(root.context("the CA")?)?;
        }
        let mut provider = skiff_socket::tls::ring_provider();
        // AES-128-GCM goes first: it is the fastest suite on processors with AES instructions, and as secure
        // as any.
        provider
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        let provider = Arc::new(provider);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
        let certificates = CertificateDer::pem_slice_iter(&certificate).collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(&key).context("the key")?;
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(NodesOnly(Arc::clone(&verifier))))
            .with_single_cert(certificates.clone(), key.clone_key())?;
        // Session resumption is off, because connections are pooled instead.
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![PROTOCOL.into(), TRANSFER_PROTOCOL.into()];
        Ok(Self {
            server: Arc::new(server),
            certificates,
            key,
            verifier,
            provider,
        })
    }

    /// Returns a client configuration that accepts only `node`. `key` is the key that its Node names, if that
    /// is known.
    pub fn client(&self, node: &str, key: Option<&str>) -> Result<Arc<ClientConfig>, Error> {
        let common_name = format!("{NODE_PREFIX}{node}");
        let key = key.map(str::to_owned);
        let inner = Arc::clone(&self.verifier);
        // Nodes have only client certificates, so the server's is verified as one.
        let verifier = RuleVerifier::new(move |shown: PresentedChain<'_>| {
            if self::common_name(shown.certificate).as_deref() != Some(common_name.as_str())
                || (key.is_some() && key_of(shown.certificate) != key)
            {
                return Err(Error::General("another node answers at this address".into()));
            }
            inner.verify_client_cert(shown.certificate, shown.intermediates, shown.now)?;
            Ok(())
        });
        #[expect(
            clippy::disallowed_methods,
            reason = "nodes speak only TLS 1.3, with the cluster's own keys"
        )]
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.certificates.clone(), self.key.clone_key())?;
        config.alpn_protocols = vec![PROTOCOL.into()];
        Ok(Arc::new(config))
    }
}

/// Completes the handshake as the client.
pub(super) async fn connect(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    socket: BufferedSocket,
) -> io::Result<Connection> {
    let handshake = TlsConnector::from(config).connect(name, socket).await;
    require_protocol(handshake.map(Connection::from))
}

/// Completes the handshake as the server.
pub(super) async fn accept(config: Arc<ServerConfig>, socket: BufferedSocket) -> io::Result<Connection> {
    let handshake = TlsAcceptor::from(config).accept(socket).await;
    require_protocol(handshake.map(Connection::from))
}

/// Turns a handshake that has agreed on no protocol into an `Unsupported` error that names the remedy.
fn require_protocol(handshake: io::Result<Connection>) -> io::Result<Connection> {
    let is_mismatch = match &handshake {
        // rustls completes the handshake with a peer that names no protocol at all.
        Ok(connection) => connection.get_ref().1.alpn_protocol().is_none(),
        Err(error) => matches!(
            error.get_ref().and_then(|inner| inner.downcast_ref()),
            Some(
                Error::NoApplicationProtocol | Error::AlertReceived(AlertDescription::NoApplicationProtocol)
            )
        ),
    };
    if is_mismatch {
        return Err(io::Error::new(io::ErrorKind::Unsupported, NoCommonVersion));
    }
    handshake
}

/// Returns the verified certificate of the peer.
pub(super) fn peer_certificate(connection: &Connection) -> Option<&CertificateDer<'static>> {
    connection.get_ref().1.peer_certificates()?.first()
}

/// Returns the node name in a verified certificate.
pub(super) fn node_of(certificate: &CertificateDer<'_>) -> io::Result<String> {
    let name = common_name(certificate).and_then(|name| name.strip_prefix(NODE_PREFIX).map(str::to_owned));
    name.ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, "not the certificate of a node"))
}

/// Returns the hex SHA-256 of the peer's public key; empty, which matches no key, if it has shown none.
pub(super) fn peer_key(certificate: Option<&CertificateDer<'_>>) -> String {
    certificate.and_then(key_of).unwrap_or_default()
}

fn key_of(certificate: &CertificateDer<'_>) -> Option<String> {
    use sha2::Digest as _;
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(hex::encode(sha2::Sha256::digest(parsed.public_key().raw)))
}

fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed
        .subject()
        .iter_common_name()
        .next()?
        .as_str()
        .ok()?
        .to_owned();
    Some(name)
}

/// Accepts the CA's client certificates only if they are those of nodes, which excludes administrators.
#[derive(Debug)]
struct NodesOnly(Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for NodesOnly {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        node_of(certificate).map_err(|error| Error::General(error.to_string()))?;
        self.0.verify_client_cert(certificate, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
impl Identity {
    /// Returns the identity of a node in a cluster of its own.
    pub fn generate(node: &str) -> Self {
        use base64::{Engine as _, prelude::BASE64_STANDARD};
        use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
        use serde_json::json;
        let mut authority = CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca = authority.self_signed(&authority_key).unwrap();
        let mut params = CertificateParams::default();
        let name = format!("system:node:{node}");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let issuer = Issuer::new(authority, authority_key);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let encode = |pem: String| BASE64_STANDARD.encode(pem);
        let kubeconfig = json!({
            "clusters": [{"name": "c", "cluster": {"certificate-authority-data": encode(ca.pem())}}],
            "users": [{"name": "u", "user": {
                "client-certificate-data": encode(certificate.pem()),
                "client-key-data": encode(key.serialize_pem()),
            }}],
        });
        Self::from_kubeconfig(&serde_json::from_value(kubeconfig).unwrap()).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::{
        super::{DEAD_PEER_TIMEOUT, testing::pair},
        *,
    };

    /// Returns the client's and the server's result of a handshake.
    async fn handshake(
        client: Arc<ClientConfig>,
        server: Arc<ServerConfig>,
    ) -> (io::Result<Connection>, io::Result<Connection>) {
        let settled = |socket| skiff_socket::settle(socket, DEAD_PEER_TIMEOUT).unwrap();
        let (near, far) = pair().await;
        let name = ServerName::try_from("127.0.0.1").unwrap();
        tokio::join!(connect(client, name, settled(near)), accept(server, settled(far)))
    }

    #[tokio::test]
    async fn a_node_of_another_cluster_is_refused() {
        let identity = Identity::generate("node");
        let foreign = Identity::generate("node").client("node", None).unwrap();
        let mut config = identity.client("node", None).unwrap();
        Arc::make_mut(&mut config).client_auth_cert_resolver = Arc::clone(&foreign.client_auth_cert_resolver);
        let (_client, server) = handshake(config, identity.server).await;
        assert!(matches!(
            server.unwrap_err().downcast(),
            Ok(Error::InvalidCertificate(_))
        ));
    }

    #[tokio::test]
    async fn a_peer_may_update_its_key_but_not_endlessly() {
        for (updates, is_accepted) in [(1, true), (100, false)] {
            let identity = Identity::generate("node");
            let (client, server) = handshake(identity.client("node", None).unwrap(), identity.server).await;
            let Ok(Connection::Client(mut client)) = client else {
                panic!("the handshake failed");
            };
            for _ in 0..updates {
                client.get_mut().1.refresh_traffic_keys().unwrap();
            }
            client.write_u8(1).await.unwrap();
            client.flush().await.unwrap();
            assert_eq!(server.unwrap().read_u8().await.is_ok(), is_accepted);
        }
    }
}
