//! The rights of a route towards those of other namespaces. `routing/tenants.rs` enforces them.

use std::{collections::BTreeSet, sync::Arc};

/// The rights of a route towards the routes of other namespaces.
///
/// Each tenant of a host routes a request as if it were alone. If several have a route for it, the route that
/// comes first in the table gets it. So nothing that a later tenant writes can change the outcome for an
/// earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenancy {
    /// Names the routes of one host that compete by their paths: those of a namespace, and of the namespaces
    /// that it shares the host with. The routes of a Gateway's listener are one tenant, because the Gateway
    /// API merges all that the listener admits.
    pub tenant: String,
    /// The other namespaces whose routes may answer this route's
    /// [`AuthServer::SameHost`](super::AuthServer::SameHost).
    pub shared_with: Namespaces,
    /// For a route of a listener: the namespaces whose Ingresses had the route's host first, and keep it on a
    /// port that both use.
    pub yields_to: Namespaces,
}

/// A set of namespaces. The name `*` stands for all. Clones share it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespaces(Option<Arc<BTreeSet<String>>>);

impl Namespaces {
    /// Whether the set has this namespace, or `*`.
    pub fn contains(&self, namespace: &str) -> bool {
        let names = self.0.as_ref();
        names.is_some_and(|names| names.contains(namespace) || names.contains("*"))
    }
}

impl<T: Into<String>> FromIterator<T> for Namespaces {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Self {
        let names: BTreeSet<_> = names.into_iter().map(T::into).collect();
        Self((!names.is_empty()).then(|| Arc::new(names)))
    }
}
