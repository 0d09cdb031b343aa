//! The resources `hugepages-SIZE`. Source: Kubernetes, "Manage HugePages".

use std::collections::BTreeSet;

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::api::resource::Quantity};
use skiff_objects::PodFacts as _;

use crate::quantity;

/// The start of the resources' names.
pub const PREFIX: &str = "hugepages-";

/// The start of an emptyDir's `medium`, which may go on with `-SIZE`.
pub const MEDIUM: &str = "HugePages";

/// The huge pages of one size that the kernel has set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pool {
    /// The bytes of one page.
    pub page_size: u64,
    /// The bytes of all pages, which may be none.
    pub bytes: i64,
}

impl Pool {
    /// Returns the name of the resource, such as `hugepages-2Mi`.
    pub fn resource(&self) -> String {
        format!("{PREFIX}{}", quantity::binary(self.page_size))
    }
}

/// Returns the huge page resources that a pod or any of its containers names. A request for huge pages always
/// has a limit.
pub fn named_by(pod: &Pod) -> BTreeSet<&str> {
    pod.init_and_main_containers()
        .map(|container| &container.resources)
        .chain(pod.spec.iter().map(|spec| &spec.resources))
        .filter_map(|resources| resources.as_ref()?.limits.as_ref())
        .flat_map(|limits| limits.keys().map(String::as_str))
        .filter(|name| name.starts_with(PREFIX))
        .collect()
}

/// Returns the page size in bytes of an emptyDir with this `medium`, or `None` unless exactly one size that
/// the pod requests fits it.
pub fn page_size(pod: &Pod, medium: &str) -> Option<i64> {
    let bytes = |size: &str| quantity::value(&Quantity(size.to_owned()));
    let mut sizes = named_by(pod)
        .into_iter()
        .filter_map(|name| bytes(name.strip_prefix(PREFIX)?));
    if medium == MEDIUM {
        let first = sizes.next()?;
        return sizes.next().is_none().then_some(first);
    }
    let wanted = bytes(medium.strip_prefix(MEDIUM)?.strip_prefix('-')?)?;
    sizes.find(|size| *size == wanted)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_medium_selects_one_of_the_requested_sizes() {
        let sizes = |own: Value, whole: Value| {
            let spec = json!({"resources": {"limits": whole}, "containers": [{"name": "c", "resources": {"limits": own}}]});
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("pod");
            [
                "HugePages",
                "HugePages-2048Ki",
                "HugePages-1Gi",
                "HugePages-2Mi,uid=1",
            ]
            .map(|medium| page_size(&pod, medium))
        };
        let small = json!({"hugepages-2Mi": "4Mi"});
        let large = json!({"hugepages-1Gi": "1Gi"});
        assert_eq!(sizes(json!({"memory": "2Mi"}), json!({})), [None; 4]);
        assert_eq!(
            sizes(small.clone(), small.clone()),
            [Some(2 << 20), Some(2 << 20), None, None]
        );
        assert_eq!(sizes(small, large), [None, Some(2 << 20), Some(1 << 30), None]);
    }
}
