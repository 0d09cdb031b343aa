//! Answers the writes that would change a program of kind, but cannot change the part of skiff that does its
//! job. See [`skiff_protocol::names::system_pod`].

use serde_json::Value;
use skiff_formats::json::{list, text};
use skiff_objects::containers;
use skiff_protocol::names::{
    custom_dns,
    system_pod::{COREFILE_MAP, Part},
};

use super::attributes::Attributes;
use crate::{status::Status, storage::meta};

/// Returns the part for which a pod with this spec stands.
pub(crate) fn part_of(namespace: &str, spec: &Value) -> Option<Part> {
    let containers = containers::init_and_main(spec);
    Part::from_images(namespace, containers.map(|container| text(container, "image")))
}

/// Refuses a container that cannot run in a system pod, or returns a warning about a write without effect.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<Option<String>, Status> {
    let namespace = meta::namespace(object);
    if attributes.storage.profile().kind_domain.is_none() {
        let is_corefile = attributes.resource.is("", "configmaps")
            && (namespace, meta::name(object)) == (custom_dns::NAMESPACE, COREFILE_MAP);
        if !is_corefile {
            return Ok(None);
        }
        return Ok(Some(format!(
            "skiff's cluster DNS does not read this ConfigMap: put hosts, forward and rewrite into the ConfigMap {}",
            custom_dns::CONFIG_MAP
        )));
    }
    let refuse = |part: Part| {
        let why = format!("it stands for {}, and runs no container", part.description());
        Err(attributes.forbidden(object, &why))
    };
    if attributes.resource.is("", "pods")
        && !list(object, "spec.ephemeralContainers").is_empty()
        && let Some(part) = part_of(namespace, &object["spec"])
    {
        return refuse(part);
    }
    let (Some(part), Some(old)) = (part_of_workload(attributes), attributes.old) else {
        return Ok(None);
    };
    let spec = &object["spec"]["template"]["spec"];
    if part_of(namespace, spec) != Some(part) {
        // The manifest of the real provisioner has this workload's name, and runs beside skiff's volumes.
        return match part {
            Part::Provisioner => Ok(None),
            _ => refuse(part),
        };
    }
    let is_stopped = object["spec"]["replicas"] == 0 && old["spec"]["replicas"] != 0;
    if is_stopped || *spec != old["spec"]["template"]["spec"] {
        return Ok(Some(no_effect(part)));
    }
    Ok(None)
}

/// Warns that deleting the workload of a part does not stop that part.
pub(super) fn warn_of_delete(attributes: &Attributes<'_>) {
    if attributes.storage.profile().kind_domain.is_some()
        && let Some(part) = part_of_workload(attributes)
    {
        attributes.ctx.warnings.extend([no_effect(part).as_str()]);
    }
}

/// Returns the part for which the stored Deployment or DaemonSet stands.
fn part_of_workload(attributes: &Attributes<'_>) -> Option<Part> {
    if !attributes.resource.is("apps", "deployments") && !attributes.resource.is("apps", "daemonsets") {
        return None;
    }
    let old = attributes.old?;
    part_of(meta::namespace(old), &old["spec"]["template"]["spec"])
}

fn no_effect(part: Part) -> String {
    format!(
        "these pods only stand for {}: this request neither changes nor stops that part on any node",
        part.description()
    )
}
