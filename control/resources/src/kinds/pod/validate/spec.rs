//! The pod spec as a whole.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::{claims, containers, os, scheduling, volumes};
use crate::{
    TolerableRule,
    kinds::pod::resources::{amounts, pod_requests},
    validate::{Errors, Path, fields, ip, labels, names, quantity},
    value::{entries, flag, get, has, int, list, text},
};

const MAX_PROFILE_BYTES: usize = 4095;

/// A pod spec, of a pod or a template, after defaults.
pub(crate) fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let volumes = volumes::volumes(errors, &path.field("volumes"), list(spec, "volumes"));
    containers::all(errors, path, spec, &volumes);
    errors.one_of(
        &path.field("restartPolicy"),
        text(spec, "restartPolicy"),
        &["Always", "OnFailure", "Never"],
    );
    dns(errors, path, spec);
    labels::labels(errors, &path.field("nodeSelector"), get(spec, "nodeSelector"));
    security(errors, path, spec);
    for field in [
        "serviceAccountName",
        "nodeName",
        "priorityClassName",
        "runtimeClassName",
    ] {
        fields::optional_name(errors, path, spec, field, names::dns1123_subdomain);
    }
    for field in ["hostname", "subdomain"] {
        fields::name_or_empty(errors, path, spec, field, names::dns1123_label);
    }
    let host_name = text(spec, "hostnameOverride");
    if has(spec, "hostnameOverride") {
        let at = path.field("hostnameOverride");
        if host_name.len() > 64 {
            errors.invalid(&at, host_name, "must be no more than 64 bytes");
        }
        errors.invalid_each(&at, host_name, names::dns1123_subdomain(host_name));
        if flag(spec, "hostNetwork") {
            errors.forbidden(&at, "may not be specified when hostNetwork is true");
        }
        if flag(spec, "setHostnameAsFQDN") {
            errors.forbidden(&at, "may not be specified when setHostnameAsFQDN is true");
        }
    }
    errors.within(
        &path.field("activeDeadlineSeconds"),
        int(spec, "activeDeadlineSeconds"),
        1,
        i64::from(i32::MAX),
    );

    fields::each(errors, path, spec, "hostAliases", |errors, at, alias| {
        ip(errors, &at.field("ip"), text(alias, "ip"));
        fields::each_name(errors, at, alias, "hostnames", names::dns1123_subdomain);
    });
    if has(spec, "preemptionPolicy") {
        fields::choice(
            errors,
            path,
            spec,
            "preemptionPolicy",
            &["PreemptLowerPriority", "Never"],
        );
    }
    os::all(errors, path, spec);
    claims::all(errors, path, spec);
    if let Some(overhead) = get(spec, "overhead") {
        quantity::requirements(errors, &path.field("overhead"), &json!({"limits": overhead}));
    }
    if let Some(resources) = get(spec, "resources") {
        pod_resources(errors, &path.field("resources"), resources);
        covers_containers(errors, &path.field("resources"), spec);
    }
    scheduling::all(errors, path, spec);
}

/// Resources of the pod as a whole are cpu, memory and huge pages.
fn pod_resources(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    for field in ["limits", "requests"] {
        let at = path.field(field);
        for (name, _) in entries(resources, field) {
            if !matches!(name, "cpu" | "memory") && !name.starts_with("hugepages-") {
                errors.not_supported(&at.key(name), name, &["cpu", "hugepages-", "memory"]);
            }
        }
    }
    if has(resources, "claims") {
        errors.forbidden(
            &path.field("claims"),
            "claims may not be set for Resources at pod-level",
        );
    }
    quantity::requirements(errors, path, resources);
}

/// Requires the pod-level resources, which are at `path`, to be at least those of the containers.
fn covers_containers(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let needed = pod_requests(spec);
    for (name, request) in amounts(get(spec, "resources.requests")) {
        if let Some(sum) = needed
            .get(&name)
            .filter(|sum| quantity::exceeds(&name, **sum, request))
        {
            let detail = format!("must be greater than or equal to aggregate container requests of {sum}");
            errors.under_rule(TolerableRule::PodResourcesTooLow, |errors| {
                errors.invalid(&path.field("requests").key(&name), request.to_string(), &detail);
            });
        }
    }
    let limits = amounts(get(spec, "resources.limits"));
    fields::each(errors, path, spec, "containers", |errors, path, container| {
        for (name, own) in amounts(get(container, "resources.limits")) {
            if let Some(limit) = limits
                .get(&name)
                .filter(|limit| quantity::exceeds(&name, own, **limit))
            {
                let detail = format!("must be less than or equal to pod limits of {limit}");
                errors.under_rule(TolerableRule::PodResourcesTooLow, |errors| {
                    errors.invalid(&path.key(&name).field("limits"), own.to_string(), &detail);
                });
            }
        }
    });
}

fn dns(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let policy = text(spec, "dnsPolicy");
    errors.one_of(
        &path.field("dnsPolicy"),
        policy,
        &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"],
    );
    let at = path.field("dnsConfig");
    let servers = list(spec, "dnsConfig.nameservers");
    if policy == "None" {
        if !has(spec, "dnsConfig") {
            errors.required(&at, "must provide `dnsConfig` when `dnsPolicy` is None");
        } else if servers.is_empty() {
            errors.required(
                &at.field("nameservers"),
                "must provide at least one DNS nameserver when `dnsPolicy` is None",
            );
        }
    }
    if servers.len() > 3 {
        errors.invalid(
            &at.field("nameservers"),
            servers.to_vec(),
            "must not have more than 3 nameservers",
        );
    }
    for (i, server) in servers.iter().enumerate() {
        ip(
            errors,
            &at.field("nameservers").index(i),
            server.as_str().unwrap_or_default(),
        );
    }
    let searches = list(spec, "dnsConfig.searches");
    if searches.len() > 32 {
        errors.invalid(
            &at.field("searches"),
            searches.to_vec(),
            "must not have more than 32 search paths",
        );
    }
    if searches
        .iter()
        .map(|name| text(name, "").len() + 1)
        .sum::<usize>()
        > 2048 + 1
    {
        errors.invalid(
            &at.field("searches"),
            searches.to_vec(),
            "must not have more than 2048 characters (including spaces) in the search list",
        );
    }
    fields::each_name(errors, path, spec, "dnsConfig.searches", names::search_domain);
    for (i, option) in list(spec, "dnsConfig.options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.required(&at.field("options").index(i), "must not be empty");
        }
    }
}

fn security(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let at = path.field("securityContext");
    let Some(context) = get(spec, "securityContext") else {
        return;
    };
    ids(errors, &at, context, &["runAsUser", "runAsGroup", "fsGroup"]);
    let groups = at.field("supplementalGroups");
    for (i, group) in list(context, "supplementalGroups").iter().enumerate() {
        errors.within(&groups.index(i), group.as_i64(), 0, i64::from(i32::MAX));
    }
    errors.enumerated(
        &at.field("fsGroupChangePolicy"),
        get(context, "fsGroupChangePolicy"),
        &["Always", "OnRootMismatch"],
    );
    errors.enumerated(
        &at.field("supplementalGroupsPolicy"),
        get(context, "supplementalGroupsPolicy"),
        &["Merge", "Strict"],
    );
    fields::optional_choice(
        errors,
        &at,
        context,
        "seLinuxChangePolicy",
        &["MountOption", "Recursive"],
    );
    profile(errors, &at, context);
    let sysctls = at.field("sysctls");
    let mut seen = HashSet::new();
    for (i, sysctl) in list(context, "sysctls").iter().enumerate() {
        let name = text(sysctl, "name");
        let at = sysctls.index(i);
        if name.is_empty() {
            errors.required(&at.field("name"), "");
        } else if !is_sysctl(name) {
            errors.invalid(
                &at.field("name"),
                name,
                "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$",
            );
        } else if !seen.insert(name) {
            errors.duplicate(&at.field("name"), name);
        }
        if let Some(field) = host_namespace(name).filter(|field| flag(spec, field)) {
            errors.invalid(
                &at.field("name"),
                name,
                &format!("may not be specified when '{field}' is true"),
            );
        }
    }
    if flag(spec, "hostPID") && flag(spec, "shareProcessNamespace") {
        errors.invalid(
            &at.field("shareProcessNamespace"),
            true,
            "ShareProcessNamespace and HostPID cannot both be enabled",
        );
    }
    if get(spec, "hostUsers").and_then(Value::as_bool) == Some(false) {
        for (field, shown) in [
            ("hostNetwork", "hostNetwork"),
            ("hostPID", "HostPID"),
            ("hostIPC", "HostIPC"),
        ] {
            if flag(spec, field) {
                errors.forbidden(&path.field(shown), "when `hostUsers` is false");
            }
        }
    }
}

/// Returns the field of a pod that would make a sysctl change the host.
fn host_namespace(sysctl: &str) -> Option<&'static str> {
    let mut parts = sysctl.split(['.', '/']);
    match (parts.next()?, parts.next()?, parts.next()) {
        ("net", ..) => Some("hostNetwork"),
        ("fs", "mqueue", Some(_))
        | ("kernel", "msg" | "msgmax" | "msgmnb" | "msgmni" | "sem", None)
        | ("kernel", "shm" | "shm_rmid_forced" | "shmall" | "shmmax" | "shmmni", None) => Some("hostIPC"),
        _ => None,
    }
}

fn is_sysctl(name: &str) -> bool {
    name.len() <= 253
        && name.split(['.', '/']).all(|part| {
            let ends = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
            ends(part.bytes().next())
                && ends(part.bytes().last())
                && part
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_".contains(&b))
        })
}

/// Validates user and group IDs.
pub(super) fn ids(errors: &mut Errors, path: &Path<'_>, context: &Value, fields: &[&str]) {
    for field in fields {
        errors.within(&path.field(field), int(context, field), 0, i64::from(i32::MAX));
    }
}

/// seccomp and AppArmor profiles.
pub(super) fn profile(errors: &mut Errors, path: &Path<'_>, context: &Value) {
    for field in ["seccompProfile", "appArmorProfile"] {
        let Some(profile) = get(context, field) else {
            continue;
        };
        let at = path.field(field);
        let kind = text(profile, "type");
        errors.one_of(
            &at.field("type"),
            kind,
            &["Localhost", "RuntimeDefault", "Unconfined"],
        );
        let module = if field == "seccompProfile" {
            "seccomp"
        } else {
            "AppArmor"
        };
        let at = at.field("localhostProfile");
        let local = text(profile, "localhostProfile");
        let is_missing = !has(profile, "localhostProfile") || field == "appArmorProfile" && local.is_empty();
        if kind == "Localhost" && is_missing {
            errors.required(&at, &format!("must be set when {module} type is Localhost"));
        } else if kind == "Localhost" && field == "seccompProfile" {
            crate::validate::local_path(errors, &at, local);
        } else if kind == "Localhost" && local.trim() != local {
            errors.invalid(&at, local, "must not be padded with whitespace");
        } else if kind == "Localhost" && local.len() > MAX_PROFILE_BYTES {
            errors.too_long(&at, MAX_PROFILE_BYTES);
        } else if has(profile, "localhostProfile")
            && (field == "seccompProfile" || matches!(kind, "RuntimeDefault" | "Unconfined"))
        {
            let detail = format!("can only be set when {module} type is Localhost");
            errors.invalid(&at, local, &detail);
        }
    }
}
