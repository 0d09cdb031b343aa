//! TLS to webhooks and other servers in the cluster.

use std::{
    io,
    sync::{Arc, LazyLock},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, pem::PemObject as _};
use skiff_socket::tls::{Authorities, host_roots, unverified_client};
use tokio_rustls::{TlsConnector, client::TlsStream};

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

static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(host_roots);

impl Trust {
    /// Parses a `caBundle`, which is base64.
    pub(crate) fn from_ca_bundle(ca_bundle: &str) -> Self {
        match ca_bundle {
            "" => Self::System,
            // A bundle that does not decode has no certificate, so every handshake is refused.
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
        let config = roots.map_or_else(unverified_client, |roots| Authorities::only(roots).client());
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
        Root::self_signed(
            ca_params(change),
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap()
    }

    /// Reads from a server with a `CA:TRUE` certificate, which hangs up without `close_notify`.
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn read(trusted: &Root, signer: &Root, change: Change) -> io::Result<String> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = ca_params(change).signed_by(&key, signer).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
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
