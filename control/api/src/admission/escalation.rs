//! Prevents users from granting permissions that they do not hold (Kubernetes, "Privilege escalation
//! prevention and bootstrapping").

use serde_json::{Value, json};
use skiff_auth::Attributes;
use skiff_formats::json::list;
use skiff_resources::Resource;

use crate::{
    request::RequestContext,
    status::Status,
    storage::{Storage, meta},
};

const GROUP: &str = "rbac.authorization.k8s.io";

pub(super) fn check(
    storage: &Storage,
    ctx: &RequestContext,
    resource: &Resource,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if resource.group != GROUP
        || resource.custom.is_some()
        || ctx.user.is_in("system:masters")
        || old.is_some_and(|old| changes_only_gc_fields(new, old))
    {
        return Ok(());
    }
    let namespace = meta::namespace(new);
    let policy = storage.authorizer().policy();
    let (verb, wanted, asked) = match &*resource.plural {
        "roles" | "clusterroles" => {
            let mut rules = new["rules"].as_array().cloned().unwrap_or_default();
            if [Some(new), old]
                .into_iter()
                .flatten()
                .any(|role| role["aggregationRule"].is_object())
            {
                // The aggregated rules are not known yet, so the author must hold every permission.
                rules.push(json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}));
                rules.push(json!({"nonResourceURLs": ["*"], "verbs": ["*"]}));
            }
            (
                "escalate",
                Some(rules),
                (resource.plural.to_string(), meta::name(new).to_owned()),
            )
        }
        _ => {
            let kind = meta::text(new, "roleRef.kind");
            let role = meta::text(new, "roleRef.name");
            let plural = if kind == "Role" { "roles" } else { "clusterroles" };
            // The role is read from the store, because the policy is rebuilt in the background and may lack a
            // role that was just created or widened.
            let stored = storage.peek(GROUP, plural, if kind == "Role" { namespace } else { "" }, role);
            let rules = stored.and_then(|stored| match stored.get("aggregationRule") {
                Some(_) => policy.role_rules(kind, namespace, role),
                None => Some(list(&stored, "rules").to_vec()),
            });
            ("bind", rules, (plural.to_owned(), role.to_owned()))
        }
    };
    let what = Attributes {
        verb,
        group: GROUP,
        resource: &asked.0,
        namespace,
        name: &asked.1,
        ..Attributes::default()
    };
    if storage.authorize(&ctx.user, &what).is_allowed() {
        return Ok(());
    }
    let Some(wanted) = wanted else {
        // A role that does not exist yet, or cannot be read, could come to allow anything.
        let (plural, name) = &asked;
        let role = storage.built_in(GROUP, plural).unwrap_or(resource);
        return Err(Status::not_found(role, name));
    };
    let Some(rule) = policy.escalates(&ctx.user, namespace, &wanted) else {
        return Ok(());
    };
    let groups: Vec<String> = ctx.user.groups.iter().map(|g| format!("{g:?}")).collect();
    let why = format!(
        "user {:?} (groups=[{}]) is attempting to grant RBAC permissions not currently held:\n{}",
        ctx.user.name,
        groups.join(" "),
        print_rule(&rule)
    );
    Err(Status::forbidden(resource, meta::name(new), &why))
}

/// Whether a change touches only the fields of garbage collection. Any other may grant something, even a
/// label, which aggregates a role into others. Source: `IsOnlyMutatingGCFields` in Kubernetes.
fn changes_only_gc_fields(new: &Value, old: &Value) -> bool {
    let rest = |object: &Value| {
        let mut object = object.clone();
        for field in ["finalizers", "ownerReferences", "managedFields"] {
            meta::metadata(&mut object).remove(field);
        }
        object
    };
    rest(new) == rest(old)
}

/// `{APIGroups:[""], Resources:["pods"], Verbs:["get"]}`
fn print_rule(rule: &Value) -> String {
    let fields = [
        ("APIGroups", "apiGroups"),
        ("Resources", "resources"),
        ("ResourceNames", "resourceNames"),
        ("NonResourceURLs", "nonResourceURLs"),
        ("Verbs", "verbs"),
    ];
    let parts: Vec<String> = fields
        .iter()
        .filter(|(_, key)| rule[*key].as_array().is_some_and(|a| !a.is_empty()))
        .map(|(name, key)| format!("{name}:{}", rule[*key].to_string().replace("\",\"", "\" \"")))
        .collect();
    format!("{{{}}}", parts.join(", "))
}
