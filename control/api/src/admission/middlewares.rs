//! Tells the writer of an Ingress why the Traefik Middlewares that it names close its routes.

use skiff_protocol::ingress::traefik::{
    self, ANNOTATION, Fault, GROUPS, Lookup, Middleware, PLURAL, VERSION,
};
use skiff_store::Entry;

use crate::{keyspace, status::Status, storage::Storage};

/// The stored Middlewares. Only those that are looked up get parsed.
struct StoredMiddlewares<'a> {
    storage: &'a Storage,
    /// The id, the namespace and the entry of each Middleware.
    entries: Vec<(String, String, Entry)>,
    /// The id and the name of each namespace.
    namespaces: Vec<(String, String)>,
}

impl<'a> StoredMiddlewares<'a> {
    fn scan(storage: &'a Storage) -> Result<Self, Status> {
        let mut entries = Vec::new();
        for group in GROUPS {
            let prefix = skiff_store::key::prefix(group, PLURAL, None);
            for entry in storage.scan(prefix.clone())?.entries {
                let key = String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned();
                if let Some((namespace, name)) = key.split_once('/') {
                    entries.push((traefik::id(namespace, name), namespace.to_owned(), entry));
                }
            }
        }
        let prefix = skiff_store::key::object("", "namespaces", "", "");
        let names = keyspace::names(storage.store(), prefix)?.into_iter();
        let namespaces = names.map(|name| (traefik::namespace_id(&name), name)).collect();
        Ok(Self {
            storage,
            entries,
            namespaces,
        })
    }
}

impl Lookup for StoredMiddlewares<'_> {
    fn find(&self, wanted: &str, scope: &str) -> impl Iterator<Item = Middleware> {
        self.entries
            .iter()
            .filter(move |(id, namespace, _)| id == wanted && namespace == scope)
            .map(|(_, namespace, entry)| match self.storage.parse(entry) {
                Ok(object) => Middleware::parse(namespace, &object["spec"]),
                Err(_) => Middleware::Unsupported,
            })
    }

    fn namespaces(&self, wanted: &str) -> impl Iterator<Item = &str> {
        let fitting = self.namespaces.iter().filter(move |(id, _)| id == wanted);
        fitting.map(|(_, name)| name.as_str())
    }
}

/// Returns the warning for an Ingress in `namespace` with this value of the annotation, unless its
/// Middlewares only redirect.
pub(super) fn warning(
    storage: &Storage,
    namespace: &str,
    annotation: &str,
) -> Result<Option<String>, Status> {
    let Err(fault) = traefik::resolve(&StoredMiddlewares::scan(storage)?, namespace, annotation) else {
        return Ok(None);
    };
    let catalog = storage.catalog();
    let is_defined = |group: &&str| catalog.find(group, VERSION, PLURAL).is_some();
    let remedy = match fault {
        Fault::Missing(_) if !GROUPS.iter().any(is_defined) => {
            "; the kind Middleware is not installed: apply skiff's examples/traefik-middleware-crds.yaml or Traefik's CRDs, then the Middleware"
        }
        _ => "",
    };
    Ok(Some(format!(
        "the routes of this Ingress answer 403 because of the annotation {ANNOTATION:?}: {fault}{remedy}"
    )))
}
