//! [`Call`]: a request that has passed the filters.

use std::sync::Arc;

use http::Request;
use skiff_auth::User;
use skiff_resources::Resource;

use super::{RequestContext, RequestInfo, Warnings, body::RequestBody, query::Query};
use crate::{budget::Budget, members::Certificate};

/// A request with the results of parsing and authentication.
pub(crate) struct Call {
    pub(crate) info: Arc<RequestInfo>,
    /// The row of the resource, if there is one of that name.
    pub(crate) row: Option<Arc<Resource>>,
    pub(crate) query: Query,
    pub(crate) user: Arc<User>,
    pub(crate) budget: Budget,
    /// The key and issuer of the user's certificate.
    pub(crate) certificate: Certificate,
    /// The remote address of the connection.
    pub(crate) source: std::net::IpAddr,
    pub(crate) request: Request<RequestBody>,
    pub(crate) warnings: Warnings,
    pub(crate) annotations: super::AuditAnnotations,
}

impl Call {
    /// The context of a write by this caller, without the options of the query.
    pub(crate) fn context(&self) -> RequestContext {
        RequestContext {
            user: self.user.clone(),
            key: self.certificate.key.clone(),
            warnings: self.warnings.clone(),
            annotations: self.annotations.clone(),
            ..RequestContext::default()
        }
    }
}
