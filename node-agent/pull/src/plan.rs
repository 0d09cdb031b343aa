//! Decides between the node's image, the cluster's and the registry's. No I/O.

use std::time::Duration;

use skiff_protocol::image::Resolution;

/// The image that the node has under the requested name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    Absent,
    /// The image was pulled with credentials that the pod lacks, so it counts as absent.
    Withheld,
    /// The image came from a registry.
    Pulled,
    /// The image is a copy of the cluster's.
    Cached,
    /// The image was imported for this machine alone, this long ago.
    Imported(Duration),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Plan {
    /// Run the node's image.
    Present,
    /// Run the node's image, which a user has imported over the cluster's.
    Override,
    /// Run the node's copy, although the cluster's tag may have moved.
    Unconfirmed,
    Cluster,
    Registry,
    /// The policy forbids a pull.
    Missing,
    /// Only a server can tell whether the cluster has the image. A registry may have a stranger's image of
    /// that name.
    Undecided,
}

impl Plan {
    pub fn runs_local_image(&self) -> bool {
        matches!(self, Self::Present | Self::Override | Self::Unconfirmed)
    }
}

/// Returns whether the registry is asked before a plan is carried out. Under `Always`, an import is only the
/// fallback for a tag. A digest and an ID mean the same image everywhere.
pub fn asks_registry_first(policy: &str, plan: &Plan, full_name: &str) -> bool {
    let is_tag = !full_name.contains('@') && !full_name.starts_with("sha256:");
    policy == "Always" && is_tag && (*plan == Plan::Cluster || plan.runs_local_image())
}

/// Chooses the source of an image. `resolution` is `None` if no server answered. `is_current` says that the
/// resolution names the node's image.
pub fn plan(policy: &str, local: Local, resolution: Option<&Resolution>, is_current: bool) -> Plan {
    let without_cluster = |is_present| match policy {
        "Always" => Plan::Registry,
        _ if is_present => Plan::Present,
        "Never" => Plan::Missing,
        _ => Plan::Registry,
    };
    match (resolution, local) {
        (Some(Resolution::Found { .. }), _) if is_current && policy != "Always" => Plan::Present,
        (Some(Resolution::Found { age, .. }), Local::Imported(own)) if own < *age && !is_current => {
            Plan::Override
        }
        (Some(Resolution::Found { .. }), _) => Plan::Cluster,
        (Some(Resolution::Removed), Local::Cached) => without_cluster(false),
        // The cluster was restored from an earlier backup.
        (Some(Resolution::Unknown), Local::Cached) => Plan::Present,
        (None, Local::Cached) => Plan::Unconfirmed,
        (None, Local::Absent | Local::Withheld) => Plan::Undecided,
        (_, Local::Imported(_)) => Plan::Present,
        _ => without_cluster(!matches!(local, Local::Absent | Local::Withheld)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_local_import_overrides_the_clusters_tag() {
        let age = Duration::from_secs(10);
        let found = Resolution::Found {
            id: String::new(),
            digest: String::new(),
            nodes: Vec::new(),
            age,
        };
        for policy in ["Always", "IfNotPresent", "Never"] {
            for local in [
                Local::Absent,
                Local::Pulled,
                Local::Cached,
                Local::Imported(age * 2),
            ] {
                assert_eq!(plan(policy, local, Some(&found), false), Plan::Cluster);
            }
            assert_eq!(
                plan(policy, Local::Imported(age / 2), Some(&found), false),
                Plan::Override
            );
        }
    }

    #[test]
    fn under_always_every_import_of_a_tag_is_the_fallback_for_its_registry() {
        let found = Resolution::Found {
            id: String::new(),
            digest: String::new(),
            nodes: Vec::new(),
            age: Duration::from_secs(10),
        };
        let imported = Local::Imported(Duration::ZERO);
        for (local, resolution) in [
            (Local::Absent, Some(&found)),
            (imported, Some(&found)),
            (imported, Some(&Resolution::Unknown)),
            (imported, None),
            (Local::Cached, Some(&Resolution::Unknown)),
            (Local::Cached, None),
        ] {
            let asks = |policy: &str, name: &str| {
                asks_registry_first(policy, &plan(policy, local, resolution, false), name)
            };
            assert!(asks("Always", "r.test/a:1"), "{local:?} {resolution:?}");
            assert!(!asks("IfNotPresent", "r.test/a:1") && !asks("Always", "r.test/a@sha256:0"));
        }
        let pulled = plan("Always", Local::Pulled, Some(&Resolution::Unknown), false);
        assert_eq!(pulled, Plan::Registry);
    }

    #[test]
    fn an_outage_or_a_restore_keeps_the_copy_of_a_cluster_image() {
        assert_eq!(plan("Always", Local::Cached, None, false), Plan::Unconfirmed);
        assert_eq!(plan("Always", Local::Absent, None, false), Plan::Undecided);
        assert_eq!(
            plan("Always", Local::Cached, Some(&Resolution::Unknown), false),
            Plan::Present
        );
        assert_eq!(plan("IfNotPresent", Local::Pulled, None, false), Plan::Present);
    }

    #[test]
    fn a_withheld_image_counts_as_absent() {
        for policy in ["Always", "IfNotPresent", "Never"] {
            for resolution in [None, Some(&Resolution::Unknown), Some(&Resolution::Removed)] {
                let [withheld, absent] =
                    [Local::Withheld, Local::Absent].map(|local| plan(policy, local, resolution, false));
                assert_eq!(withheld, absent);
            }
        }
    }

    #[test]
    fn a_removed_tag_takes_only_the_clusters_copies_along() {
        let removed = |local| plan("Never", local, Some(&Resolution::Removed), false);
        assert_eq!(removed(Local::Cached), Plan::Missing);
        assert_eq!(removed(Local::Imported(Duration::MAX)), Plan::Present);
    }
}
