//! The node's TLS configuration, shared by everything that connects to a server.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ClientConfig;

/// The current TLS configuration, which a renewal replaces.
#[derive(Clone)]
pub(crate) struct TlsSource(Arc<RwLock<Arc<ClientConfig>>>);

impl TlsSource {
    pub(super) fn fixed(config: ClientConfig) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(config))))
    }

    pub(super) fn set(&self, config: ClientConfig) {
        *self.0.write() = Arc::new(config);
    }

    pub(crate) fn get(&self) -> Arc<ClientConfig> {
        self.0.read().clone()
    }
}
