//! Authorization checks: `authorizer.group('apps').resource('deployments').check('create').allowed()`.
//!
//! A check under construction is a struct of the attributes set so far. Its hidden [`HOST`] field borrows the
//! caller's [`Authorizer`]. Only `'static` values can be downcast, so the host is called by indexing it with
//! the check.

use std::fmt;

use cel::ExecutionError;
use cel::common::traits::Indexer;
use cel::common::types::{CelBool, CelString, CelStruct, Kind, Type};
use cel::common::value::{CowVal, Val};

use super::{Overload, method};
use crate::cost;
use crate::value::{Outcome, as_str, boolean, failure, get, no_overload, string};

/// Kubernetes' cost of a check, which allows two in one expression.
const CHECK_COST: u64 = 350_000;
const HOST: &str = "@host";
static HOST_TYPE: Type = Type::simple_type(Kind::Opaque, HOST);
const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
const DECISION: &str = "kubernetes.authorization.Decision";

/// Answers the authorization checks of expressions.
pub trait Authorizer: Send + Sync {
    /// Decides whether the request's user, or the ServiceAccount that the check names, may do something.
    fn check(&self, check: &Check<'_>) -> Decision;
}

/// An action to authorize. Unset attributes are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Check<'a> {
    /// The namespace and name of the ServiceAccount to check instead of the request's user.
    pub service_account: Option<(&'a str, &'a str)>,
    /// The API verb, or the lower-case HTTP method for a path.
    pub verb: &'a str,
    /// The path, if the check is not for a resource.
    pub path: &'a str,
    /// The API group.
    pub group: &'a str,
    /// The plural of the resource.
    pub resource: &'a str,
    /// The subresource.
    pub subresource: &'a str,
    /// The namespace.
    pub namespace: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The field selector.
    pub field_selector: &'a str,
    /// The label selector.
    pub label_selector: &'a str,
}

/// The answer to a [`Check`].
#[derive(Clone, Debug, Default)]
pub struct Decision {
    /// Whether the action is allowed.
    pub allowed: bool,
    /// The authorizer's explanation.
    pub reason: String,
}

pub(super) const FUNCTIONS: &[Overload] = &[
    method("serviceAccount", 2, |a| {
        with(&a, AUTHORIZER, AUTHORIZER, &["@accountNamespace", "@account"])
    }),
    method("path", 1, |a| with(&a, AUTHORIZER, PATH_CHECK, &["@path"])),
    method("group", 1, |a| with(&a, AUTHORIZER, GROUP_CHECK, &["@group"])),
    method("resource", 1, |a| {
        with(&a, GROUP_CHECK, RESOURCE_CHECK, &["@resource"])
    }),
    method("subresource", 1, |a| {
        with(&a, RESOURCE_CHECK, RESOURCE_CHECK, &["@subresource"])
    }),
    method("namespace", 1, |a| {
        with(&a, RESOURCE_CHECK, RESOURCE_CHECK, &["@namespace"])
    }),
    method("name", 1, |a| {
        with(&a, RESOURCE_CHECK, RESOURCE_CHECK, &["@name"])
    }),
    method("fieldSelector", 1, |a| {
        with(&a, RESOURCE_CHECK, RESOURCE_CHECK, &["@fieldSelector"])
    }),
    method("labelSelector", 1, |a| {
        with(&a, RESOURCE_CHECK, RESOURCE_CHECK, &["@labelSelector"])
    }),
    method("check", 1, check),
    method("allowed", 0, |a| decided(&*a[0], "@allowed")),
    method("reason", 0, |a| decided(&*a[0], "@reason")),
    // An `Authorizer` cannot fail.
    method("errored", 0, |a| typed(&*a[0], DECISION).and(boolean(false))),
    method("error", 0, |a| typed(&*a[0], DECISION).and(string(""))),
];

/// The value of the variable `authorizer`.
pub(crate) fn root<'v>(authorizer: &'v dyn Authorizer, request: &Check<'_>) -> Box<dyn Val + 'v> {
    let hosted = |name: &str| {
        let mut value = CelStruct::new(name.to_owned());
        value.add_field_value(HOST.to_owned(), CowVal::owned(Host(authorizer)));
        value
    };
    let mut resource = hosted(RESOURCE_CHECK);
    set(&mut resource, "@group", request.group);
    set(&mut resource, "@resource", request.resource);
    set(&mut resource, "@subresource", request.subresource);
    set(&mut resource, "@namespace", request.namespace);
    set(&mut resource, "@name", request.name);
    let mut root = hosted(AUTHORIZER);
    root.add_field_value("requestResource".to_owned(), CowVal::owned(resource));
    Box::new(root)
}

fn set(target: &mut CelStruct<'_>, field: &str, text: &str) {
    target.add_field_value(field.to_owned(), CowVal::owned(CelString::from(text.to_owned())));
}

fn typed<'b, 'v>(value: &'b (dyn Val + 'v), name: &str) -> Result<&'b CelStruct<'v>, ExecutionError> {
    value
        .downcast_ref::<CelStruct>()
        .filter(|value| value.name() == name)
        .ok_or_else(no_overload)
}

/// Copies a target of type `from` into one of type `to`, and sets `fields` to the arguments.
fn with<'b, 'v>(args: &[CowVal<'b, 'v>], from: &str, to: &str, fields: &[&str]) -> Outcome<'b, 'v> {
    let mut next = CelStruct::new(to.to_owned());
    for (field, value) in typed(&*args[0], from)?.field_values() {
        if field.starts_with('@') {
            next.add_field_value(field, CowVal::Borrowed(&*value));
        }
    }
    for (field, arg) in fields.iter().zip(&args[1..]) {
        let text = as_str(&**arg)?;
        if matches!(*field, "@path" | "@resource") && text.trim().is_empty() {
            return Err(failure(format!("{} must not be empty", &field[1..])));
        }
        set(&mut next, field, text);
    }
    Ok(CowVal::owned(next))
}

fn check<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let from = if typed(&*args[0], PATH_CHECK).is_ok() {
        PATH_CHECK
    } else {
        RESOURCE_CHECK
    };
    let check = with(&args, from, from, &["@verb"])?;
    let host = typed(&*check, from)?.field_value(HOST).ok_or_else(no_overload)?;
    let decision = get(host, &*check)?.into_owned();
    Ok(CowVal::Owned(decision))
}

fn decided<'b, 'v>(decision: &(dyn Val + 'v), field: &str) -> Outcome<'b, 'v> {
    let value = typed(decision, DECISION)?
        .field_value(field)
        .ok_or_else(no_overload)?;
    Ok(CowVal::Owned(value.clone_as_boxed()))
}

#[derive(Clone, Copy)]
struct Host<'v>(&'v dyn Authorizer);

impl fmt::Debug for Host<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(AUTHORIZER)
    }
}

impl Val for Host<'_> {
    fn get_type(&self) -> &Type {
        &HOST_TYPE
    }

    fn cel_type() -> &'static Type {
        &HOST_TYPE
    }

    fn as_indexer<'b, 'w>(&'b self) -> Option<&'b (dyn Indexer + 'w)>
    where
        Self: 'w,
    {
        Some(self)
    }

    fn clone_as_boxed<'w>(&self) -> Box<dyn Val + 'w>
    where
        Self: 'w,
    {
        Box::new(*self)
    }
}

impl Indexer for Host<'_> {
    fn get<'b, 'w>(&'b self, check: &dyn Val) -> Outcome<'b, 'w>
    where
        Self: 'w,
    {
        cost::charge(CHECK_COST)?;
        let check = check.downcast_ref::<CelStruct>().ok_or_else(no_overload)?;
        let field = |name: &str| check.field_value(name).and_then(|value| as_str(value).ok());
        let text = |name: &str| field(name).unwrap_or_default();
        let decision = self.0.check(&Check {
            service_account: field("@accountNamespace").zip(field("@account")),
            verb: text("@verb"),
            path: text("@path"),
            group: text("@group"),
            resource: text("@resource"),
            subresource: text("@subresource"),
            namespace: text("@namespace"),
            name: text("@name"),
            field_selector: text("@fieldSelector"),
            label_selector: text("@labelSelector"),
        });
        let mut value = CelStruct::new(DECISION.to_owned());
        value.add_field_value(
            "@allowed".to_owned(),
            CowVal::owned(CelBool::from(decision.allowed)),
        );
        set(&mut value, "@reason", &decision.reason);
        Ok(CowVal::owned(value))
    }

    fn steal<'w>(self: Box<Self>, check: &dyn Val) -> Result<Box<dyn Val + 'w>, ExecutionError>
    where
        Self: 'w,
    {
        Ok(self.get(check)?.into_owned())
    }
}
