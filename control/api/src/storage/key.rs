//! The store keys of objects.

use std::borrow::Cow;

use bytes::Bytes;
use skiff_resources::Resource;

/// One object of one resource.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// The row.
    pub resource: &'a Resource,
    /// Namespace, empty for cluster scope.
    pub namespace: &'a str,
    /// Name.
    pub name: &'a str,
}

impl<'a> Target<'a> {
    /// Names an object. `namespace` is empty for cluster scope.
    pub fn new(resource: &'a Resource, namespace: &'a str, name: &'a str) -> Self {
        Self {
            resource,
            namespace,
            name,
        }
    }

    pub(crate) fn key(&self) -> Bytes {
        key(self.resource, self.namespace, self.name)
    }
}

/// The key of an object.
pub(crate) fn key(resource: &Resource, namespace: &str, name: &str) -> Bytes {
    let (group, plural) = resource.storage();
    skiff_store::key::object(group, plural, namespace, name)
}

/// The prefix of a resource's keys.
pub(crate) fn prefix(resource: &Resource, namespace: &str) -> Bytes {
    let (group, plural) = resource.storage();
    skiff_store::key::prefix(group, plural, (!namespace.is_empty()).then_some(namespace))
}

/// `group/version`, or the version alone in the core group.
pub(crate) fn api_version_of(resource: &Resource) -> Cow<'_, str> {
    if resource.group.is_empty() {
        Cow::Borrowed(&resource.version)
    } else {
        Cow::Owned(format!("{}/{}", resource.group, resource.version))
    }
}
