//! The reasons for the status 502. The proxy has no other way to produce that status than
//! [`Refusal::BadGateway`], which takes one.
//!
//! [`Refusal::BadGateway`]: crate::refusal::Refusal::BadGateway

use std::{
    error::Error,
    io,
    time::{Duration, Instant},
};

use rustls::{AlertDescription as Alert, CertificateError};

use crate::Route;

/// The time for which a fault of one route and Service is not reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Why a backend gave no usable response. Events use the names of the variants.
///
/// A fault carries no data, so that its message tells the owner of a route nothing that a client or a backend
/// has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Fault {
    #[error(
        "the backend refused the connection; check that it listens on the target port, and not only on loopback"
    )]
    Refused,
    #[error("a NetworkPolicy does not admit the proxy to the backend; `skiff why` prints the rule to add")]
    Denied,
    #[error("the backend or its node cannot be reached")]
    Unreachable,
    #[error("the backend does not speak TLS on this port")]
    NotEncrypted,
    #[error(
        "the backend refused the proxy's TLS parameters; it must support TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20, and \
         may require a client certificate"
    )]
    CipherMismatch,
    #[error(
        "the backend broke off the TLS handshake; it may need a server name, a client certificate, or older ciphers"
    )]
    HandshakeFailed,
    #[error("the backend's certificate is not signed by a trusted authority")]
    CertificateUntrusted,
    #[error("the backend's certificate has expired or is not valid yet")]
    CertificateExpired,
    #[error("the backend's certificate does not have the expected name")]
    CertificateMismatch,
    #[error(
        "the backend's certificate is malformed or unsupported, is that of an authority, or does not match a signature; \
         verification needs X.509 v3, and RSA with 2048 bits or more, P-256, P-384, P-521 or Ed25519"
    )]
    CertificateInvalid,
    #[error("the backend requires a client certificate, or rejected the one that it got")]
    RejectedClient,
    #[error("the backend closed the connection without a response; it may have crashed, or expect TLS")]
    Closed,
    #[error("the backend broke off an HTTP/2 request, or does not speak HTTP/2, which gRPC needs")]
    StreamFailed,
    #[error("the backend's response is not valid HTTP/1; it may expect TLS or HTTP/2")]
    ResponseInvalid,
    #[error(
        "the backend's response headers exceed 1,000 fields, or 64 KiB; an Ingress's proxy-buffer-size can allow up to 256 KiB"
    )]
    HeadersTooLarge,
    #[error("the backend switched protocols without being asked, or without naming the protocol")]
    UpgradeInvalid,
}

/// Receives the reasons for 502 responses.
pub trait FaultSink: Send + Sync + 'static {
    /// Reports that `route` failed to use `service`, which is `namespace/name`, or without one that its
    /// authentication server gave no answer, so that the client got 500. Runs on a proxy thread, and must not
    /// block. Each fault of a route and Service is reported once in five minutes.
    fn report(&self, route: &Route, service: Option<&str>, fault: Fault);
}

impl Fault {
    /// Classifies the error of a [`Connector`](crate::Connector).
    pub(crate) fn from_connect(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::PermissionDenied => Self::Denied,
            _ => Self::Unreachable,
        }
    }

    /// Classifies the error of a TLS handshake.
    pub(crate) fn from_handshake(error: &io::Error) -> Self {
        tls_error(error).map_or(Self::HandshakeFailed, Self::from_tls)
    }

    /// Classifies the error of a request. `lost` is the fault for a connection that ended for no known
    /// reason.
    pub(crate) fn from_request(error: &hyper::Error, lost: Self) -> Self {
        if error.is_parse_too_large() {
            return Self::HeadersTooLarge;
        }
        if error.is_parse() {
            return Self::ResponseInvalid;
        }
        // In TLS 1.3 a server judges the client's certificate after the client has finished its handshake.
        let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
        match causes.find_map(|cause| tls_error(cause.downcast_ref()?)) {
            Some(error) if Self::from_tls(error) == Self::RejectedClient => Self::RejectedClient,
            _ => lost,
        }
    }

    fn from_tls(error: &rustls::Error) -> Self {
        use CertificateError::{
            Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
            NotValidYetContext, UnknownIssuer,
        };
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage, PeerIncompatible};
        match error {
            InvalidMessage(rustls::InvalidMessage::InvalidContentType) => Self::NotEncrypted,
            PeerIncompatible(_)
            | AlertReceived(Alert::ProtocolVersion | Alert::InsufficientSecurity | Alert::HandshakeFailure) => {
                Self::CipherMismatch
            }
            AlertReceived(
                Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::CertificateUnknown
                | Alert::UnknownCA,
            ) => Self::RejectedClient,
            InvalidCertificate(UnknownIssuer) => Self::CertificateUntrusted,
            InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }) => {
                Self::CertificateExpired
            }
            InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => Self::CertificateMismatch,
            InvalidCertificate(_) => Self::CertificateInvalid,
            _ => Self::HandshakeFailed,
        }
    }

    /// Returns the text for the client, who may be a stranger and learns less than the route's owner.
    pub(crate) fn public_text(self) -> &'static str {
        match self {
            Self::Closed
            | Self::StreamFailed
            | Self::ResponseInvalid
            | Self::HeadersTooLarge
            | Self::UpgradeInvalid => "the backend closed the connection or sent an invalid response",
            _ => "cannot connect to a backend",
        }
    }
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The faults of one route and Service that have been reported lately.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReportedFaults {
    /// The start of the current interval.
    since: Option<Instant>,
    /// One bit for each [`Fault`].
    faults: u32,
}

impl ReportedFaults {
    /// Notes a fault, and returns whether it is the first of its kind in the current interval.
    pub fn insert(&mut self, fault: Fault, now: Instant) -> bool {
        if self.since.is_none_or(|since| now >= since + REPORT_INTERVAL) {
            self.since = Some(now);
            self.faults = 0;
        }
        let bit = 1 << fault as u32;
        let is_new = self.faults & bit == 0;
        self.faults |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    #[test]
    fn each_fault_is_reported_once_in_an_interval() {
        let mut reported = ReportedFaults::default();
        let start = Instant::now();
        let later = start + REPORT_INTERVAL;
        let faults = [
            (Fault::Refused, start),
            (Fault::Refused, start + REPORT_INTERVAL / 2),
            (Fault::UpgradeInvalid, start + REPORT_INTERVAL / 2),
            (Fault::Refused, later),
            (Fault::Refused, later),
        ];
        let outcomes = faults.map(|(fault, at)| reported.insert(fault, at));
        assert_eq!(outcomes, [true, false, true, true, false]);
    }

    /// This test searches the source, because Clippy cannot ban an associated constant of `StatusCode`, and
    /// responses need that type for the statuses of backends.
    #[test]
    fn only_a_refusal_with_a_fault_names_the_status_502() {
        let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        let mut found = Vec::new();
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = fs::read_to_string(path).unwrap();
            let code = text.lines().take_while(|line| *line != "#[cfg(test)]");
            let naming = code.filter(|line| line.contains("BAD_GATEWAY") || line.contains("(502)"));
            found.extend(naming.map(|line| line.trim().to_owned()));
        }
        assert_eq!(found, ["Self::BadGateway(_) => StatusCode::BAD_GATEWAY,"]);
    }
}
