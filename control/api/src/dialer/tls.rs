//! TLS to webhooks and other servers in the cluster.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use skiff_socket::tls::{PresentedChain, RuleVerifier};
use tokio_rustls::{TlsConnector, client::TlsStream};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate, time::ASN1Time};

use super::lenient_eof::LenientEof;
use crate::{front_proxy::Identity, members::BoxStream};

/// The CAs that may have signed a server's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Trust {
    /// A CA of this host.
    System,
    /// One of these, in PEM.
    Bundle(Arc<[u8]>),
    /// Any certificate, as in Kubernetes for the proxy subresources and `insecureSkipTLSVerify`.
    Anyone,
}

const UNSUPPORTED_ALGORITHM: &str = "the certificate's signature algorithm is not supported; use Ed25519, or RSA or ECDSA with SHA-256, SHA-384 or SHA-512";

static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

impl Trust {
    /// Parses a `caBundle`, which is base64.
    pub(crate) fn of(ca_bundle: &str) -> Self {
        match ca_bundle {
            "" => Self::System,
            bundle => Self::Bundle(STANDARD.decode(bundle).unwrap_or_default().into()),
        }
    }

    pub(super) async fn handshake(
        &self,
        name: &str,
        identity: Option<&Identity>,
        stream: BoxStream,
    ) -> io::Result<LenientEof<TlsStream<BoxStream>>> {
        let roots = match self {
            Self::System => Some(SYSTEM_ROOTS.clone()),
            Self::Bundle(pem) => Some(CertificateDer::pem_slice_iter(pem).flatten().collect()),
            Self::Anyone => None,
        };
        if roots.as_ref().is_some_and(Vec::is_empty) {
            return Err(io::Error::other(
                "there is no CA certificate to verify it with: set caBundle",
            ));
        }
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier = Verifier {
            roots,
            algorithms: *super::ecdsa::ALGORITHMS,
        };
        let verifying = CryptoProvider {
            signature_verification_algorithms: verifier.algorithms,
            ..crypto::ring::default_provider()
        };
        let verifier = RuleVerifier::new(verifying.into(), move |chain| verifier.verify(chain));
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match identity {
            Some(Identity { certificate, key }) => {
                let key = PrivatePkcs8KeyDer::from(key.to_vec());
                config
                    .with_client_auth_cert(vec![certificate.to_vec().into()], key.into())
                    .map_err(io::Error::other)?
            }
            None => config.with_no_client_auth(),
        };
        let name =
            ServerName::try_from(name.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .map(LenientEof)
    }
}

/// Verifies as webpki does, but like Go also accepts a server certificate that is itself in the bundle, and one with `CA:TRUE`
/// that a root has signed. `openssl req -x509` sets that by default.
struct Verifier {
    /// `None`: any certificate is accepted.
    roots: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Whether `leaf` is a CA certificate that is valid for a server, and signed directly by a root without name constraints. webpki
    /// refuses such a leaf before it looks at the chain. It has refused unknown critical extensions already.
    fn is_ca_signed_by_root(&self, leaf: &[u8], now: UnixTime) -> bool {
        let (Ok((_, leaf)), Ok(now)) = (
            parse_x509_certificate(leaf),
            ASN1Time::from_timestamp(now.as_secs() as i64),
        ) else {
            return false;
        };
        let is_usable = |certificate: &X509Certificate<'_>| {
            let usage = certificate.extended_key_usage();
            certificate.is_ca()
                && certificate.validity().is_valid_at(now)
                && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth))
        };
        // The check of x509-parser is not used, because it accepts SHA-1.
        let has_signed = |root: &X509Certificate<'_>| {
            let key = &root.public_key().subject_public_key.data;
            let (message, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
            self.algorithms
                .all
                .iter()
                .any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
        };
        let mut roots = self
            .roots
            .iter()
            .flatten()
            .flat_map(|root| parse_x509_certificate(root));
        is_usable(&leaf)
            && roots.any(|(_, root)| {
                root.subject().as_raw() == leaf.issuer().as_raw()
                    && is_usable(&root)
                    && matches!(root.name_constraints(), Ok(None))
                    && has_signed(&root)
            })
    }

    fn verify(&self, chain: PresentedChain<'_>) -> Result<(), Error> {
        let (leaf, now) = (chain.certificate, chain.now);
        let Some(roots) = &self.roots else {
            return Ok(());
        };
        let (parsed, mut anchors) = (ParsedCertificate::try_from(leaf)?, RootCertStore::empty());
        anchors.add_parsable_certificates(roots.iter().cloned());
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &anchors,
            chain.intermediates,
            now,
            self.algorithms.all,
        ) {
            // webpki has checked the validity period before it reports either of these.
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_)))
                if roots.iter().any(|root| root == leaf) => {}
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.is_ca_signed_by_root(leaf, now) => {}
            Err(Error::InvalidCertificate(
                CertificateError::UnsupportedSignatureAlgorithmContext { .. }
                | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            )) => return Err(Error::General(UNSUPPORTED_ALGORITHM.into())),
            verdict => verdict?,
        }
        verify_server_name(&parsed, chain.name)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
        KeyPair, NameConstraints,
    };
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    type Change = fn(&mut CertificateParams);
    type Root = CertifiedIssuer<'static, KeyPair>;

    fn ca_params(change: Change) -> CertificateParams {
        let mut params = CertificateParams::new(["hook".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        params
    }

    fn root(change: Change) -> Root {
        Root::self_signed(ca_params(change), KeyPair::generate().unwrap()).unwrap()
    }

    /// Reads from a server with a `CA:TRUE` certificate, which hangs up without `close_notify`.
    async fn read(trusted: &Root, signer: &Root, change: Change) -> io::Result<String> {
        let key = KeyPair::generate().unwrap();
        let leaf = ca_params(change).signed_by(&key, signer).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![leaf.der().clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )
            .unwrap();
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(async move {
            let mut stream = tokio_rustls::TlsAcceptor::from(Arc::new(config))
                .accept(far)
                .await?;
            stream.write_all(b"answer").await?;
            stream.flush().await
        });
        let trust = Trust::Bundle(trusted.pem().into_bytes().into());
        let mut text = String::new();
        trust
            .handshake("hook", None, Box::new(near))
            .await?
            .read_to_string(&mut text)
            .await?;
        Ok(text)
    }

    #[tokio::test]
    async fn a_ca_certificate_serves_only_if_a_root_has_signed_it_for_that_use() {
        let trusted = root(|_| {});
        assert_eq!(read(&trusted, &trusted, |_| {}).await.unwrap(), "answer");
        assert!(read(&trusted, &root(|_| {}), |_| {}).await.is_err());
        let leaves: [Change; 3] = [
            |leaf| leaf.subject_alt_names.clear(),
            |leaf| leaf.not_after = rcgen::date_time_ymd(2000, 1, 1),
            |leaf| leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
        ];
        for change in leaves {
            assert!(read(&trusted, &trusted, change).await.is_err());
        }
        let constrained = root(|root| {
            root.name_constraints = Some(NameConstraints {
                permitted_subtrees: vec![GeneralSubtree::DnsName("other".into())],
                excluded_subtrees: Vec::new(),
            })
        });
        for root in [constrained, root(|root| root.is_ca = IsCa::ExplicitNoCa)] {
            assert!(read(&root, &root, |_| {}).await.is_err());
        }
    }
}
