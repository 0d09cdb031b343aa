//! [`Attributes`]: the request as every admission plugin sees it.

use serde_json::Value;
use skiff_resources::{Part, Resource};

use crate::{
    request::RequestContext,
    status::Status,
    storage::{Storage, meta},
};

/// The kind of write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    /// An update or patch of this part.
    Update(Part),
    Delete,
    /// A stream or a proxied request.
    Connect,
}

impl Operation {
    /// The name in rules and reviews.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update(_) => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The body of a subresource that has a kind of its own, such as Scale.
#[derive(Clone, Copy)]
pub(crate) struct Payload<'a> {
    pub(crate) subresource: &'a str,
    /// The name of the parent object.
    pub(crate) name: &'a str,
    /// The group, version and kind of the body.
    pub(crate) kind: (&'a str, &'a str, &'a str),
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
    /// Empty for cluster scope.
    pub(crate) namespace: &'a str,
    /// Set if the objects are the body of a subresource, and not of `resource`.
    pub(crate) payload: Option<Payload<'a>>,
    /// The options of a delete.
    pub(crate) options: Option<&'a Value>,
    /// The client's values of metadata fields that the server has overwritten. Kubernetes does so only after
    /// mutating admission.
    pub(crate) sent_metadata: &'a [(&'a str, Value)],
}

impl<'a> Attributes<'a> {
    pub(crate) fn create(
        storage: &'a Storage,
        ctx: &'a RequestContext,
        resource: &'a Resource,
        namespace: &'a str,
    ) -> Self {
        Self {
            storage,
            ctx,
            resource,
            operation: Operation::Create,
            old: None,
            namespace,
            payload: None,
            options: None,
            sent_metadata: &[("uid", Value::Null), ("creationTimestamp", Value::Null)],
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
            operation: Operation::Update(part),
            old: Some(old),
            sent_metadata: &[],
            ..Self::create(storage, ctx, resource, meta::namespace(old))
        }
    }

    pub(crate) fn delete(
        storage: &'a Storage,
        ctx: &'a RequestContext,
        resource: &'a Resource,
        old: &'a Value,
        options: &'a Value,
    ) -> Self {
        Self {
            operation: Operation::Delete,
            options: Some(options),
            ..Self::update(storage, ctx, resource, Part::Main, old)
        }
    }

    /// The name of the subresource; empty for the object itself.
    pub(super) fn subresource(&self) -> &'a str {
        match (self.payload, self.operation) {
            (Some(payload), _) => payload.subresource,
            (None, Operation::Update(part)) => part.name(),
            (None, _) => "",
        }
    }

    /// Whether webhooks and policies see this request. They never see their own configuration, so a broken
    /// one can be deleted.
    pub(super) fn is_extensible(&self) -> bool {
        let is_configuration =
            self.resource.group == "admissionregistration.k8s.io" && self.resource.custom.is_none();
        !self.ctx.is_nested && !is_configuration
    }

    /// Whether the requesting user also has this permission.
    pub(super) fn may(&self, permission: &skiff_auth::Attributes<'_>) -> bool {
        self.storage.authorize(&self.ctx.user, permission).is_allowed()
    }

    /// Returns the 403 that refuses this write of `object`.
    pub(super) fn forbidden(&self, object: &Value, why: &str) -> Status {
        Status::forbidden(self.resource, name_or_prefix(object), why)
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

/// The name of an object in a refusal, which may come before its name is generated. Source:
/// `extractResourceName` in Kubernetes.
pub(super) fn name_or_prefix(object: &Value) -> &str {
    match meta::name(object) {
        "" => meta::text(object, "metadata.generateName"),
        name => name,
    }
}
