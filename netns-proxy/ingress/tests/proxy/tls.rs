//! Certificates, SNI and ALPN.

use std::{io, sync::Arc};

use rcgen::{CertifiedKey, KeyPair};
use rustls::{RootCertStore, pki_types::ServerName};
use skiff_ingress::{Certificate, CertificateError, Host, RouteTable};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    backends::Backend,
    fixture::{Client, Fixture, prefix, request, route, soon},
};

pub type Issued = CertifiedKey<KeyPair>;

pub fn issue(name: &str) -> Issued {
    let signing_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    Issued { cert, signing_key }
}

pub fn load(chain: &Issued, key: &Issued) -> Result<Certificate, CertificateError> {
    Certificate::from_pem(
        chain.cert.pem().as_bytes(),
        key.signing_key.serialize_pem().as_bytes(),
    )
}

fn install(fixture: &Fixture, certificates: &[(&str, &Issued)]) {
    let loaded = certificates
        .iter()
        .map(|(host, one)| (Host::parse(host), load(one, one).unwrap()));
    fixture.proxy.set_table(RouteTable {
        routes: vec![route("", prefix("/"), "web").into()],
        certificates: loaded.collect(),
    });
}

/// Succeeds only if the proxy presents `trusted` for `name`.
pub async fn connect(
    fixture: &Fixture,
    name: &str,
    trusted: &Issued,
    alpn: &str,
) -> io::Result<TlsStream<TcpStream>> {
    handshake(TcpStream::connect(fixture.https).await?, name, trusted, alpn).await
}

/// Does as [`connect`] does, on an open connection.
pub async fn handshake(
    stream: TcpStream,
    name: &str,
    trusted: &Issued,
    alpn: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.cert.der().clone()).unwrap();
    let mut config = skiff_socket::tls::client()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.into()];
    let name = ServerName::try_from(name.to_owned()).unwrap();
    soon(TlsConnector::from(Arc::new(config)).connect(name, stream)).await
}

#[tokio::test]
async fn certificates_are_chosen_by_sni_and_reloaded_live() {
    let backend = Backend::describing("web").await;
    let fixture = Fixture::new(&[backend.address]);
    let [exact, wildcard, renewed, default] =
        ["a.shop.test", "*.shop.test", "a.shop.test", "127.0.0.1"].map(issue);
    install(
        &fixture,
        &[
            ("*.shop.test", &wildcard),
            ("a.shop.test", &exact),
            ("a.shop.test", &renewed),
        ],
    );

    let mut clients = Vec::new();
    for (name, trusted, alpn) in [
        ("a.shop.test", &exact, "h2"),
        ("b.shop.test", &wildcard, "http/1.1"),
    ] {
        let stream = connect(&fixture, name, trusted, alpn).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(alpn.as_bytes()));
        clients.push(Client::over(stream, alpn == "h2").await);
    }
    // The fallback certificate is presented, so the handshake fails in the client and not in the proxy.
    let error = connect(&fixture, "x.b.shop.test", &wildcard, "h2")
        .await
        .unwrap_err();
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");

    install(&fixture, &[("a.shop.test", &renewed), ("", &default)]);
    connect(&fixture, "a.shop.test", &renewed, "h2").await.unwrap();
    connect(&fixture, "127.0.0.1", &default, "h2").await.unwrap();
    for client in &mut clients {
        let (_, seen) = client.fetch(request("GET")).await;
        assert!(seen.contains("x-forwarded-proto: https\n"), "{seen}");
    }
}

#[test]
fn unusable_certificates_get_a_specific_error() {
    let one = issue("*.shop.test");
    let other = issue("other.test");
    let chain = one.cert.pem();
    let key = one.signing_key.serialize_pem();
    let garbage = |kind| format!("-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n");
    let error = |chain: &str, key: &str| Certificate::from_pem(chain.as_bytes(), key.as_bytes()).unwrap_err();
    assert!(matches!(error("", &key), CertificateError::NoCertificate));
    assert!(matches!(error(&chain, &chain), CertificateError::NoKey));
    assert!(matches!(
        error(&chain, &garbage("PRIVATE KEY")),
        CertificateError::UnsupportedKey
    ));
    assert!(matches!(
        error(&garbage("CERTIFICATE"), &key),
        CertificateError::Malformed(_)
    ));
    assert!(matches!(load(&one, &other), Err(CertificateError::KeyMismatch)));
    assert!(load(&one, &one).is_ok());
}
