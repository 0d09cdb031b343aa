//! TLS towards clients and towards backends.

mod backend;
mod certificate;
mod public_key;
pub(crate) mod server;
mod unverified;

use std::sync::{Arc, LazyLock};

pub use backend::{BackendTls, BackendTlsOptions, SubjectName};
pub use certificate::{Certificate, CertificateError, Roots};
use rustls::crypto::CryptoProvider;
pub use server::ClientValidation;

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(skiff_socket::tls::ring_provider()));
