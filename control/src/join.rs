//! Issues the certificates of nodes that join or renew: the token admits them, and the CA certifies their
//! name.

use std::sync::Arc;

use futures::future::BoxFuture;
use skiff_api::{ClusterFacts, Join, JoinError};

use crate::{
    members::Membership,
    pki::{self, Pki, PkiError, join_token::Role},
};

/// Signs with the cluster's CA.
pub struct Signer {
    pub(crate) pki: Arc<Pki>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) facts: ClusterFacts,
}

impl Signer {
    fn sign(&self, node: &str, csr_pem: &str) -> Result<String, JoinError> {
        self.pki.sign_node(node, csr_pem).map_err(|error| match error {
            PkiError::Request(reason) => JoinError::Refused(reason),
            other => {
                tracing::error!(node, error = %other, "failed to sign a node certificate");
                JoinError::Refused("cannot issue the certificate".into())
            }
        })
    }
}

impl Join for Signer {
    fn sign_node<'a>(
        &'a self,
        token: &'a str,
        node: &'a str,
        csr_pem: &'a str,
    ) -> BoxFuture<'a, Result<String, JoinError>> {
        Box::pin(async move {
            let is_admitted = self.membership.admits(token, Role::Agent).await;
            if !is_admitted
                .map_err(|status| JoinError::Refused(format!("cannot check the token: {status}")))?
            {
                return Err(JoinError::Token);
            }
            self.sign(node, csr_pem)
        })
    }

    fn renew_node<'a>(&'a self, node: &'a str, csr_pem: &'a str) -> BoxFuture<'a, Result<String, JoinError>> {
        Box::pin(async move { self.sign(node, csr_pem) })
    }

    fn authorities(&self) -> String {
        self.pki.ca_pem()
    }

    fn key(&self, csr_pem: &str) -> Result<String, JoinError> {
        pki::request_key(csr_pem).map_err(|error| JoinError::Refused(error.to_string()))
    }

    fn facts(&self) -> ClusterFacts {
        self.facts.clone()
    }
}
