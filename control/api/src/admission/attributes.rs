//! [`Attributes`]: the request as every admission plugin sees it.

use serde_json::Value;
use skiff_resources::{Part, Resource};

use crate::{
    request::RequestContext,
    storage::{Storage, meta},
};

/// The kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    /// An update or patch of this part.
    Update(Part),
    Delete,
}

/// Everything about a write but its new object.
#[derive(Clone, Copy)]
pub(crate) struct Attributes<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) ctx: &'a RequestContext,
    pub(crate) resource: &'a Resource,
    pub(crate) operation: Operation,
    /// The stored object; `None` on create.
    pub(crate) old: Option<&'a Value>,
}

impl<'a> Attributes<'a> {
    pub(crate) fn create(storage: &'a Storage, ctx: &'a RequestContext, resource: &'a Resource) -> Self {
        Self {
            storage,
            ctx,
            resource,
            operation: Operation::Create,
            old: None,
        }
    }

    pub(crate) fn update(
        storage: &'a Storage,
        ctx: &'a RequestContext,
        resource: &'a Resource,
        part: Part,
        old: &'a Value,
    ) -> Self {
        Self {
            storage,
            ctx,
            resource,
            operation: Operation::Update(part),
            old: Some(old),
        }
    }

    pub(crate) fn delete(
        storage: &'a Storage,
        ctx: &'a RequestContext,
        resource: &'a Resource,
        old: &'a Value,
    ) -> Self {
        Self {
            storage,
            ctx,
            resource,
            operation: Operation::Delete,
            old: Some(old),
        }
    }

    /// Whether this creates an object of a core resource.
    pub(super) fn creates(&self, plural: &str) -> bool {
        self.operation == Operation::Create && self.resource.is("", plural)
    }

    /// Whether this updates an object of a core resource, and not one of its subresources.
    pub(super) fn updates(&self, plural: &str) -> bool {
        self.operation == Operation::Update(Part::Main) && self.resource.is("", plural)
    }
}

/// The name of an object in a refusal, which may come before its name is generated. Source: `extractResourceName` in Kubernetes.
pub(super) fn name_or_prefix(object: &Value) -> &str {
    match meta::name(object) {
        "" => meta::text(object, &["metadata", "generateName"]),
        name => name,
    }
}
