//! Nobody grants what they do not hold (Kubernetes, "Privilege escalation prevention and bootstrapping").

use serde_json::{Value, json};
use skiff_auth::Attributes;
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
        || old.is_some_and(|old| only_ends(new, old))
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
                // What will be aggregated is not known now: only who holds everything may say so.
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
            let rules = policy.role_rules(kind, namespace, role);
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
        // What a role that is not there yet will allow, nobody knows.
        let (plural, name) = &asked;
        let role = storage.resource(GROUP, "v1", plural).unwrap_or(resource);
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

/// Whether a change is only what garbage collection needs. Anything else may grant something, a label too: by it a role is taken in by
/// others. Source: `IsOnlyMutatingGCFields` in Kubernetes.
fn only_ends(new: &Value, old: &Value) -> bool {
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
