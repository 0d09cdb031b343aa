//! The abilities that a Node declares, most of them in `status.declaredFeatures`.

/// The agent applies changes of a pod's `spec.resources`.
pub const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";

/// Node annotation: `true` if the agent runs in a user namespace.
pub const ROOTLESS: &str = "skiff/rootless";
