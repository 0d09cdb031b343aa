//! The set of served resources. Discovery, OpenAPI, the router and the controllers that look at every kind
//! follow it.

use std::{collections::HashMap, sync::Arc};

use arc_swap::ArcSwap;
use skiff_resources::Resource;
use skiff_schema::KubernetesVersion;
use tokio::sync::watch;

use crate::emulation::Emulation;

/// The served resources at one moment: the built-in ones, then the custom ones.
pub struct Catalog {
    generation: u64,
    emulation: &'static Emulation,
    resources: Vec<Arc<Resource>>,
    /// With the storage versions that are not served.
    custom: Vec<Arc<Resource>>,
    by_plural: HashMap<String, Vec<Arc<Resource>>>,
}

impl Catalog {
    fn new(generation: u64, emulation: &'static Emulation, custom: Vec<Arc<Resource>>) -> Self {
        let mut resources = emulation.resources().to_vec();
        let is_served =
            |resource: &&Arc<Resource>| resource.custom.as_ref().is_none_or(|custom| custom.served);
        resources.extend(custom.iter().filter(is_served).cloned());
        let mut by_plural: HashMap<String, Vec<_>> = HashMap::new();
        for resource in &resources {
            by_plural
                .entry(resource.plural.to_string())
                .or_default()
                .push(resource.clone());
        }
        Self {
            generation,
            emulation,
            resources,
            custom,
            by_plural,
        }
    }

    /// Rises with every change of the catalog on this server.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The API that the built-in resources are of.
    pub(crate) fn emulation(&self) -> &'static Emulation {
        self.emulation
    }

    /// Every resource, in discovery order.
    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// One resource for each stored kind, in its storage version, which may not be served.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<Resource>> {
        let built_in = skiff_resources::table().iter();
        let built_in = built_in.filter(|row| {
            row.verbs.contains(&"delete") && row.storage_group == row.group && row.strategy.is_storage_form()
        });
        built_in.chain(
            self.custom
                .iter()
                .filter(|row| row.custom.as_ref().is_some_and(|custom| custom.storage)),
        )
    }

    /// The served resources with this plural, in any group and version.
    pub fn with_plural(&self, plural: &str) -> &[Arc<Resource>] {
        self.by_plural.get(plural).map_or(&[], Vec::as_slice)
    }

    /// The served versions of a resource, itself included. `events` has versions in two groups.
    pub fn versions_of<'a>(&'a self, resource: &'a Resource) -> impl Iterator<Item = &'a Arc<Resource>> {
        let candidates = self.with_plural(&resource.plural).iter();
        candidates.filter(|candidate| candidate.storage_group == resource.storage_group)
    }

    /// The resource with this group, version and plural. A built-in one hides a custom one.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        let mut candidates = self.with_plural(plural).iter();
        candidates.find(|resource| resource.group == group && resource.version == version)
    }
}

/// The current catalog, readable without a lock and watchable.
pub(super) struct CurrentCatalog {
    current: ArcSwap<Catalog>,
    changes: watch::Sender<Arc<Catalog>>,
}

impl Default for CurrentCatalog {
    fn default() -> Self {
        let latest = Emulation::for_version(KubernetesVersion::LATEST);
        let catalog = Arc::new(Catalog::new(0, latest, Vec::new()));
        Self {
            current: ArcSwap::new(catalog.clone()),
            changes: watch::Sender::new(catalog),
        }
    }
}

impl CurrentCatalog {
    pub(super) fn current(&self) -> Arc<Catalog> {
        self.current.load_full()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Catalog>> {
        self.changes.subscribe()
    }

    pub(super) fn emulation(&self) -> &'static Emulation {
        self.current.load().emulation
    }

    pub(super) fn replace_emulation(&self, emulation: &'static Emulation) {
        self.replace(|old| {
            (old.emulation.version() != emulation.version()).then(|| (emulation, old.custom.clone()))
        });
    }

    pub(super) fn replace_custom(&self, custom: Vec<Arc<Resource>>) {
        self.replace(|old| {
            let is_same = old
                .custom
                .iter()
                .map(Arc::as_ptr)
                .eq(custom.iter().map(Arc::as_ptr));
            (!is_same).then_some((old.emulation, custom))
        });
    }

    /// Publishes a catalog with the parts that `change` returns, if any.
    fn replace(&self, change: impl FnOnce(&Catalog) -> Option<(&'static Emulation, Vec<Arc<Resource>>)>) {
        self.changes.send_if_modified(|catalog| {
            let Some((emulation, custom)) = change(catalog) else {
                return false;
            };
            *catalog = Arc::new(Catalog::new(catalog.generation + 1, emulation, custom));
            self.current.store(catalog.clone());
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_custom_resource_may_share_its_name_with_a_built_in_one_and_is_freed_when_replaced() {
        let published = CurrentCatalog::default();
        let mut changes = published.subscribe();
        let mut custom = skiff_resources::find("", "v1", "pods").unwrap().clone();
        custom.group = "example.com".into();
        let custom = Arc::new(custom);
        published.replace_custom(vec![custom.clone()]);
        assert_eq!(changes.borrow_and_update().generation(), 1);
        let catalog = published.current();
        assert!(Arc::ptr_eq(
            catalog.find("example.com", "v1", "pods").unwrap(),
            &custom
        ));
        assert!(catalog.find("", "v1", "pods").unwrap().is("", "pods"));
        drop(catalog);
        published.replace_custom(Vec::new());
        assert!(published.current().find("example.com", "v1", "pods").is_none());
        assert_eq!(Arc::strong_count(&custom), 1);
    }
}
