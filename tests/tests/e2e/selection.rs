//! The tests that `./test` runs, and those that CI runs twice. `./test --all` runs every function at least once.

use skiff_tests::Selection;

pub const SELECTION: Selection = Selection {
    features: FEATURES,
    root_differs: ROOT_DIFFERS,
};

/// A short test of every feature in `docs/features.md`. Prefer one with a single host, which an ordinary user can run.
const FEATURES: &[&str] = &[
    "autoscaling",
    "backups",
    "clients",
    "development",
    "faults",
    "host_paths",
    "images",
    "ingress",
    "kubectl",
    "lifecycle",
    "machines",
    "members",
    "monitoring",
    "nodes",
    "operators",
    "pods",
    "safety",
    "scale",
    "sleep",
    "storage",
    "support_bundle",
    "upgrade",
    "workloads",
];

/// A root node has no user namespace, sets cgroup limits, mounts on the host and routes pods' traffic through the host's kernel.
const ROOT_DIFFERS: &[&str] = &[
    // These tests concern isolation and the users of containers.
    "pods::images::an_image_with_odd_layers_and_volumes_runs",
    "pods::isolation",
    "pods::security",
    "pods::sidecars::a_debugging_container_sees_the_one_it_targets",
    "pods::sidecars::containers_that_share_their_processes_see_each_other",
    "pods::spec",
    "kubectl::stream::exec_gives_a_terminal",
    // These tests concern the network.
    "development::exec",
    "development::named",
    "development::nodes",
    "faults::machine",
    "faults::traffic::a_node_port_takes_connections_while_no_agent_runs",
    "faults::traffic::a_pods_connection_to_a_service_outlives_the_agent",
    "faults::traffic::a_rolling_update_fails_no_request",
    "kubectl::stream::port_forward_reaches_the_pod",
    "nodes",
    "pods::inside",
    "pods::network",
    "safety::proxy",
    // These tests concern mounts, volumes and devices.
    "faults::disk",
    "host_paths",
    "pods::cleanup",
    "pods::configuration::volumes_of_every_kind_are_mounted",
    "pods::devices",
    "pods::storage",
    "storage::local",
    "storage::nfs",
    "storage::quiesce",
    // These tests concern cgroups.
    "monitoring::node",
    "pods::configuration::resources_make_the_quality_of_service",
    "pods::life::a_container_that_takes_too_much_memory_is_killed",
    "pods::resize",
    // These tests concern what a node sets up, finds again and removes.
    "faults::rounds",
    "lifecycle::a_killed_agent_finds_its_pods_again",
    "lifecycle::up_starts_a_ready_node_and_down_leaves_nothing",
    "lifecycle::what_can_not_work_is_refused_with_the_reason",
    "pods::many",
    "pods::saved",
    "upgrade::rolling",
    "upgrade::supervisors",
];
