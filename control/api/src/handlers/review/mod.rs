//! The reviews of `authentication.k8s.io` and `authorization.k8s.io`. They are created and answered, but
//! never stored.

mod selectors;
pub(crate) mod token;

use serde_json::{Value, json};
use skiff_auth::{Attributes, Decision, User};
use skiff_formats::json::entries;
use skiff_resources::Resource;

use self::token::strings;
use crate::{
    app::App,
    registry::{RequestContext, identity, managed, meta},
    status::{Status, aggregate},
};

/// Whether a kind is answered here.
pub(crate) fn is_review(resource: &Resource) -> bool {
    resource.custom.is_none() && matches!(&*resource.group, "authentication.k8s.io" | "authorization.k8s.io")
}

/// Answers a review: the object with its status.
pub(crate) async fn answer(
    app: &App,
    ctx: &RequestContext,
    resource: &Resource,
    namespace: &str,
    mut object: Value,
) -> Result<Value, Status> {
    identity::to_storage(resource, &mut object)?;
    identity::fill_namespace(resource, namespace, &mut object)?;
    meta::remove_system_fields(&mut object);
    if let Some(ty) = resource.schema.ty() {
        skiff_schema::canonicalize(&mut object, ty);
    }
    let errors = resource.strategy.validate(&object);
    if !errors.is_empty() {
        return Err(Status::invalid(resource, "", &errors));
    }
    managed::track(ctx, resource, "", None, &mut object);
    let user = &*ctx.user;
    let status = match &*resource.plural {
        "selfsubjectreviews" => {
            object["metadata"] = json!({"creationTimestamp": meta::rfc3339(meta::now())});
            json!({"userInfo": user})
        }
        "tokenreviews" => token::review(app, &object["spec"]).await?,
        "selfsubjectaccessreviews" => access(app, user, &object["spec"]),
        "subjectaccessreviews" | "localsubjectaccessreviews" => {
            access(app, &subject(&object["spec"]), &object["spec"])
        }
        "selfsubjectrulesreviews" => {
            let namespace = meta::text(&object, "spec.namespace");
            if namespace.is_empty() {
                return Err(Status::bad_request("no namespace on request"));
            }
            rules(app, user, namespace)
        }
        _ => return Err(Status::method_not_allowed()),
    };
    object["status"] = status;
    if let Some(error) = selectors::evaluation_error(&object["spec"]["resourceAttributes"]) {
        object["status"]["evaluationError"] = error.into();
    }
    Ok(object)
}

/// The user a SubjectAccessReview asks about.
fn subject(spec: &Value) -> User {
    User {
        name: meta::text(spec, "user").to_owned(),
        uid: meta::text(spec, "uid").to_owned(),
        groups: strings(&spec["groups"]),
        extra: entries(spec, "extra")
            .map(|(key, values)| (key.to_owned(), strings(values)))
            .collect(),
    }
}

/// Returns the status of a SelfSubjectRulesReview.
fn rules(app: &App, user: &User, namespace: &str) -> Value {
    let policy = app.registry.authorizer().policy();
    let (resources, paths) = policy.rules(user, namespace);
    let is_node = app.registry.authorized_node(user).is_some();
    let mut status = json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": is_node});
    let mut errors = policy.missing_roles(user, namespace);
    if is_node {
        errors.insert(
            0,
            "node authorizer does not support user rule resolution".to_owned(),
        );
    }
    if !errors.is_empty() {
        status["evaluationError"] = aggregate(&errors).into();
    }
    status
}

fn access(app: &App, user: &User, spec: &Value) -> Value {
    let label_selector = selectors::as_text(&spec["resourceAttributes"]["labelSelector"]);
    let field_selector = selectors::as_text(&spec["resourceAttributes"]["fieldSelector"]);
    let what = match spec.get("resourceAttributes") {
        Some(a) => Attributes {
            verb: meta::text(a, "verb"),
            group: meta::text(a, "group"),
            resource: meta::text(a, "resource"),
            subresource: meta::text(a, "subresource"),
            namespace: meta::text(a, "namespace"),
            name: meta::text(a, "name"),
            label_selector: &label_selector,
            field_selector: &field_selector,
            path: "",
        },
        None => Attributes {
            verb: meta::text(spec, "nonResourceAttributes.verb"),
            path: meta::text(spec, "nonResourceAttributes.path"),
            ..Attributes::default()
        },
    };
    match app.registry.authorize(user, &what) {
        Decision::Allow(_) if user.is_in("system:masters") => json!({"allowed": true}),
        Decision::Allow(why) => json!({"allowed": true, "reason": why}),
        Decision::NoOpinion(why) if why.is_empty() => json!({"allowed": false}),
        Decision::NoOpinion(why) => json!({"allowed": false, "reason": why}),
    }
}
