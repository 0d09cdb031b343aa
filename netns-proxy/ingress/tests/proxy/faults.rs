//! The reason that is reported for each 502, and the certificates of backends.

use std::{net::SocketAddr, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair, PublicKeyData as _};
use rustls::{
    ServerConfig,
    crypto::ring,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use skiff_ingress::{
    BackendTls, BackendTlsOptions, Certificate, ClientValidation, Fault, FaultSink, Mode, Roots, Route,
    SubjectName,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use crate::{
    backends::{Backend, refusing},
    fixture::*,
    sites::{https, roots, serve},
    tls::{Issued, issue},
};

#[derive(Default)]
struct Recorded(Mutex<Vec<Fault>>);

impl FaultSink for Recorded {
    fn report(&self, route: &Route, service: Option<&str>, fault: Fault) {
        if let Some(service) = service {
            assert_eq!((&*route.owner, service), ("shop/front", "shop/web"));
        }
        self.0.lock().push(fault);
    }
}

/// Sends `request` twice through a new proxy, and returns the one fault that is reported if the status
/// is 502.
async fn fault_of(backend: SocketAddr, tls: Option<BackendTlsOptions>, request: &str) -> Option<Fault> {
    let fixture = Fixture::new(&[backend]);
    let recorded = Arc::new(Recorded::default());
    fixture.proxy.set_fault_sink(recorded.clone());
    fixture.set_rule(|rule| rule.backends[0].upstream.tls = tls.map(BackendTls::new));
    let responses = [fixture.ask(request).await, fixture.ask(request).await];
    let faults = recorded.0.lock();
    for response in responses {
        let status = if faults.is_empty() { " 200 " } else { " 502 " };
        assert_has(&response, &[status, "!certificate", "!TLS"]);
    }
    assert!(faults.len() <= 1, "{faults:?}");
    faults.first().copied()
}

/// Starts a server that answers the first bytes of each connection with `response`.
async fn answering(response: impl Into<Vec<u8>>) -> SocketAddr {
    let listener = TcpListener::bind(LOOPBACK).await.unwrap();
    let response = response.into();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(&response).await;
        }
    });
    address
}

/// Starts a server that presents `certificate`, and signs its handshakes with `key`.
async fn presenting(
    certificate: &[u8],
    key: &KeyPair,
    version: &'static rustls::SupportedProtocolVersion,
) -> SocketAddr {
    let key = ring::sign::any_supported_type(&key.serialize_der().try_into().unwrap()).unwrap();
    let certified = CertifiedKey::new(vec![certificate.to_vec().into()], key);
    let config = ServerConfig::builder_with_provider(Arc::new(skiff_socket::tls::ring_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind(LOOPBACK).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream
                    .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")
                    .await;
                let _ = stream.shutdown().await;
            }
        }
    });
    address
}

fn unverified() -> Option<BackendTlsOptions> {
    Some(BackendTlsOptions::default())
}

fn verified(roots: Roots, name: &str) -> Option<BackendTlsOptions> {
    Some(BackendTlsOptions {
        roots: Some(roots),
        subject_names: vec![SubjectName::Dns(name.into())],
        ..BackendTlsOptions::default()
    })
}

/// Returns an X.509 v1 certificate for `key` whose other fields are empty.
fn version_1(key: &KeyPair) -> Vec<u8> {
    let sequence = |contents: &[u8]| [&[0x30, u8::try_from(contents.len()).unwrap()][..], contents].concat();
    let serial = vec![2, 1, 1];
    let empty = sequence(&[]);
    let signature = vec![3, 1, 0];
    let signed = sequence(&[serial, empty.repeat(4), key.subject_public_key_info()].concat());
    sequence(&[signed, empty, signature].concat())
}

#[tokio::test]
async fn the_failure_of_an_authentication_server_is_reported_once() {
    let fixture = Fixture::new(&[DENIED]);
    let recorded = Arc::new(Recorded::default());
    fixture.proxy.set_fault_sink(recorded.clone());
    fixture.set_rule(|rule| rule.guards = Some(Arc::new(crate::sleep::authenticated_by("web"))));
    for _ in 0..2 {
        assert_has(&fixture.ask("GET /").await, &[" 500 "]);
    }
    assert_eq!(*recorded.0.lock(), [Fault::Denied]);
}

#[tokio::test]
async fn each_failure_of_a_connection_or_response_is_reported_once() {
    let (_socket, refused) = refusing();
    for (backend, fault) in [
        (refused, Fault::Refused),
        (DENIED, Fault::Denied),
        (UNROUTABLE, Fault::Unreachable),
    ] {
        assert_eq!(fault_of(backend, None, "GET /").await, Some(fault));
    }
    let crowded = format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(1001));
    for (response, request, fault) in [
        ("HTTP/1.0 200 OK\r\n\r\n", "GET /", None),
        ("", "GET /", Some(Fault::Closed)),
        ("", "POST /", Some(Fault::Closed)),
        (
            "",
            "POST /\nContent-Type: application/grpc",
            Some(Fault::StreamFailed),
        ),
        ("not HTTP\r\n\r\n", "GET /", Some(Fault::ResponseInvalid)),
        (&crowded, "GET /", Some(Fault::HeadersTooLarge)),
        (
            "HTTP/1.1 101 Switching\r\nUpgrade: a\r\n\r\n",
            "GET /",
            Some(Fault::UpgradeInvalid),
        ),
    ] {
        assert_eq!(
            fault_of(answering(response).await, None, request).await,
            fault,
            "{request}"
        );
    }
}

#[tokio::test]
async fn each_failure_of_tls_is_reported_once() {
    const PROTOCOL_VERSION_ALERT: &[u8] = &[21, 3, 3, 0, 2, 2, 70];
    for (response, fault) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], Fault::NotEncrypted),
        (PROTOCOL_VERSION_ALERT, Fault::CipherMismatch),
        (b"", Fault::HandshakeFailed),
    ] {
        assert_eq!(
            fault_of(answering(response).await, unverified(), "GET /").await,
            Some(fault)
        );
    }

    let own = issue("app.test");
    let signing_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(["app.test".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    let cert = params.self_signed(&signing_key).unwrap();
    let expired = Issued { cert, signing_key };
    for (issued, tls, fault) in [
        (&own, verified(roots(&own), "app.test"), None),
        (
            &own,
            verified(roots(&own), "other.test"),
            Some(Fault::CertificateMismatch),
        ),
        (
            &own,
            verified(Roots::default(), "app.test"),
            Some(Fault::CertificateUntrusted),
        ),
        (
            &expired,
            verified(roots(&expired), "app.test"),
            Some(Fault::CertificateExpired),
        ),
    ] {
        let backend = presenting(issued.cert.der(), &issued.signing_key, &TLS13).await;
        assert_eq!(fault_of(backend, tls, "GET /").await, fault);
    }

    let backend = Backend::describing("web").await;
    let inner = Fixture::new(&[backend.address]);
    serve(&inner, inner.https, [https(&inner, "", &own, Some(&own))]);
    assert_eq!(
        fault_of(inner.https, unverified(), "GET /").await,
        Some(Fault::RejectedClient)
    );
}

#[tokio::test]
async fn an_old_certificate_passes_only_unverified_and_with_its_own_key() {
    let own = issue("app.test");
    let stranger = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let old = version_1(&own.signing_key);
    let new = own.cert.der().to_vec();
    let verifying = verified(roots(&own), "app.test");
    let invalid = Some(Fault::CertificateInvalid);
    for version in [&TLS12, &TLS13] {
        for (certificate, key, tls, fault) in [
            (&old, &own.signing_key, unverified(), None),
            (&old, &stranger, unverified(), invalid),
            (&old, &own.signing_key, verifying.clone(), invalid),
            (&new, &stranger, unverified(), invalid),
            (&new, &stranger, verifying.clone(), invalid),
        ] {
            let backend = presenting(certificate, key, version).await;
            assert_eq!(fault_of(backend, tls, "GET /").await, fault, "{version:?}");
        }
    }
}

#[tokio::test]
async fn the_proxy_presents_a_version_1_certificate_and_takes_one_from_an_unchecked_client() {
    let backend = Backend::describing("web").await;
    let own = issue("app.test");
    let encoded = BASE64_STANDARD.encode(version_1(&own.signing_key));
    let pem = format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n");
    let old = Certificate::from_pem(pem.as_bytes(), own.signing_key.serialize_pem().as_bytes()).unwrap();
    for (is_optional, fault) in [(true, None), (false, Some(Fault::RejectedClient))] {
        let inner = Fixture::new(&[backend.address]);
        let mut listener = https(&inner, "", &own, None);
        let Mode::Https(termination) = &mut listener.mode else {
            panic!("not an HTTPS listener");
        };
        termination.certificates = vec![old.clone()];
        termination.clients = Some(ClientValidation::new(roots(&own), is_optional));
        serve(&inner, inner.https, [listener]);
        let tls = BackendTlsOptions {
            identity: Some(old.clone()),
            ..BackendTlsOptions::default()
        };
        assert_eq!(fault_of(inner.https, Some(tls), "GET /").await, fault);
    }
}
