//! Validation of a pod's status.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::spec::ids;
use crate::{
    validate::{Errors, Path, counter, fields, ip, names, one_per_family, quantity},
    value::{entries, get, list, text},
};

const STATUS: Path<'static> = Path::root("status");

pub(super) fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    let spec = &new["spec"];
    let status = &new["status"];
    fields::optional_name(
        errors,
        &STATUS,
        status,
        "nominatedNodeName",
        names::dns1123_subdomain,
    );
    counter(errors, &STATUS, status, "observedGeneration");
    errors.immutable(
        &STATUS.field("qosClass"),
        get(status, "qosClass"),
        get(old, "status.qosClass"),
    );
    fields::each(
        errors,
        &STATUS,
        status,
        "conditions",
        |errors, path, condition| {
            let name = text(condition, "type");
            errors.invalid_each(&path.field("Type"), name, names::qualified_name(name));
            counter(errors, path, condition, "observedGeneration");
        },
    );
    addresses(errors, status);
    claims(errors, spec, status);
    fields::member(
        errors,
        &STATUS,
        status,
        "extendedResourceClaimStatus",
        |errors, path, claim| extended_claim(errors, path, claim, spec),
    );
    for field in [
        "containerStatuses",
        "initContainerStatuses",
        "ephemeralContainerStatuses",
    ] {
        fields::each(errors, &STATUS, status, field, |errors, path, container| {
            if text(spec, "os.name") == "windows" {
                fields::forbid(
                    errors,
                    path,
                    container,
                    &["user.linux"],
                    "cannot be set for a windows pod",
                );
            }
            fields::member(errors, path, container, "user.linux", |errors, path, user| {
                ids(errors, path, user, &["uid", "gid"]);
                fields::each(errors, path, user, "supplementalGroups", |errors, path, id| {
                    errors.within(path, id.as_i64(), 0, i32::MAX.into())
                });
            });
        });
    }
    resource_health(errors, spec, status);
}

fn addresses(errors: &mut Errors, status: &Value) {
    for field in ["podIPs", "hostIPs"] {
        fields::each(errors, &STATUS, status, field, |errors, path, address| {
            ip(errors, path, text(address, "ip"))
        });
        one_per_family(errors, &STATUS.field(field), list(status, field), "ip", "IP");
    }
    if let Some(first) = list(status, "hostIPs").first().map(|address| text(address, "ip"))
        && first != text(status, "hostIP")
    {
        errors.invalid(&STATUS.field("hostIPs[0].ip"), first, "must be equal to `hostIP`");
    }
}

fn claims(errors: &mut Errors, spec: &Value, status: &Value) {
    let declared: HashSet<&str> = list(spec, "resourceClaims")
        .iter()
        .map(|claim| text(claim, "name"))
        .collect();
    fields::unique(errors, &STATUS, status, "resourceClaimStatuses", "name");
    fields::each(
        errors,
        &STATUS,
        status,
        "resourceClaimStatuses",
        |errors, path, claim| {
            let at = path.field("name");
            let name = text(claim, "name");
            if !declared.contains(name) {
                errors.invalid(
                    &at,
                    name,
                    "must match the name of an entry in `spec.resourceClaims`",
                );
            }
            if let Some(name) = claim["resourceClaimName"].as_str() {
                errors.invalid_each(&at, name, names::dns1123_subdomain(name));
            }
        },
    );
}

/// Returns the names of the resources and claims that each container of a list requests.
fn requested<'a>(spec: &'a Value, field: &str) -> HashMap<&'a str, HashSet<String>> {
    let entry = |container: &'a Value| {
        let claims = list(container, "resources.claims").iter().map(|claim| {
            format!("claim:{}/{}", text(claim, "name"), text(claim, "request"))
                .trim_end_matches('/')
                .to_owned()
        });
        let resources = entries(container, "resources.requests").map(|(name, _)| name.to_owned());
        (text(container, "name"), resources.chain(claims).collect())
    };
    list(spec, field).iter().map(entry).collect()
}

fn extended_claim(errors: &mut Errors, path: &Path<'_>, claim: &Value, spec: &Value) {
    fields::name(errors, path, claim, "resourceClaimName", names::dns1123_subdomain);
    if list(claim, "requestMappings").is_empty() {
        errors.required(
            &path.field("requestMappings"),
            "at least one request mapping is required",
        );
    }
    let mut seen = HashSet::new();
    let mut containers = requested(spec, "containers");
    containers.extend(requested(spec, "initContainers"));
    fields::each(errors, path, claim, "requestMappings", |errors, at, mapping| {
        let container = text(mapping, "containerName");
        let resource = text(mapping, "resourceName");
        if !seen.insert(mapping.clone()) {
            errors.duplicate(&at.field("containerName"), container);
            errors.duplicate(&at.field("resourceName"), resource);
        }
        match containers.get(container) {
            Some(requests) if quantity::is_extended(resource) && requests.contains(resource) => {}
            Some(_) => errors.invalid(
                &at.field("resourceName"),
                resource,
                "must match an extended resource that the container requests",
            ),
            None => errors.invalid(
                &at.field("containerName"),
                container,
                "must match the name of a container",
            ),
        }
        fields::formatted(errors, path, mapping, "requestName", names::dns1123_label);
    });
}

fn resource_health(errors: &mut Errors, spec: &Value, status: &Value) {
    const FIELD: &str = "allocatedResourcesStatus";
    fields::each(
        errors,
        &STATUS,
        status,
        "ephemeralContainerStatuses",
        |errors, path, container| {
            fields::forbid(
                errors,
                path,
                container,
                &[FIELD],
                "must not be specified in container status",
            );
        },
    );
    for (statuses, containers) in [
        ("containerStatuses", "containers"),
        ("initContainerStatuses", "initContainers"),
    ] {
        let containers = requested(spec, containers);
        fields::each(errors, &STATUS, status, statuses, |errors, path, container| {
            fields::each(errors, path, container, FIELD, |errors, path, resource| {
                let name = text(resource, "name");
                if containers
                    .get(text(container, "name"))
                    .is_some_and(|requests| !requests.contains(name))
                {
                    errors.invalid(
                        &path.field("name"),
                        name,
                        "must match one of the container's resource requests",
                    );
                }
                fields::unique(errors, path, resource, "resources", "resourceID");
                fields::each(errors, path, resource, "resources", |errors, path, device| {
                    fields::supported(
                        errors,
                        path,
                        device,
                        "health",
                        &["Healthy", "Unhealthy", "Unknown"],
                    );
                });
            });
        });
    }
}
