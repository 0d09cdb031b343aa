//! The tests that `./test` runs, those that CI runs twice, and those that it leaves to the release check.

use skiff_tests::Selection;

pub const SELECTION: Selection = Selection {
    features: FEATURES,
    root_differs: ROOT_DIFFERS,
    variants: VARIANTS,
};

/// A short test of every feature in `docs/reference/features.md`. Prefer one with a single host, which an
/// ordinary user can run.
const FEATURES: &[&str] = &[
    "autoscaling",
    "backups::scheduled_backups_are_pruned_outlive_a_purge_and_restore",
    "clients::dashboard::the_dashboard_is_guarded_live_and_keeps_markup_as_text",
    "clients::kube_rs",
    "clients::python::the_python_client_lists_watches_patches_and_executes",
    "clients::why",
    "command_line",
    "development::aliases",
    "development::exec",
    "development::images::a_replaced_image_is_listed_and_pruned_once_no_pod_needs_it",
    "development::kind::a_script_for_kind_passes",
    "development::laptop::one_node_stays_off_the_network_and_reaches_chosen_loopback_ports",
    "development::manifests::an_object_waits_for_its_definition_and_follows_its_file",
    "development::named::clusters_that_start_together_serve_the_same_node_port",
    "development::nodes::the_work_of_a_killed_server_moves_to_the_others",
    "development::with::the_cluster_is_removed_on_any_exit",
    "faults::traffic::a_rolling_update_fails_no_request",
    "host_paths::redirect",
    "images::registry::an_engine_pushes_after_a_login",
    "ingress::acme::only_the_owner_of_a_host_gets_a_certificate_within_its_limits",
    "ingress::annotations",
    "ingress::gateway::gateways_share_the_nodes_ports_while_their_crds_exist",
    "kubectl::change::apply_creates_configures_and_leaves_unchanged",
    "kubectl::change::apply_on_the_server_finds_conflicts_and_can_be_forced",
    "kubectl::roll::a_new_image_rolls_out_and_can_be_undone",
    "kubectl::stream::exec_passes_input_output_and_exit_codes",
    "kubectl::stream::logs_follow_limit_and_stamp",
    "kubectl::stream::port_forward_reaches_the_pod",
    "kubectl::users",
    "lifecycle::down_without_purge_keeps_the_objects_and_a_snapshot_brings_them_back",
    "lifecycle::the_command_line_teaches",
    "lifecycle::up_starts_a_ready_node_and_down_leaves_nothing",
    "machines::a_dry_run_prints_the_units_and_writes_nothing",
    "machines::a_node_joins_with_a_created_token_until_it_is_revoked",
    "members::audit::requests_are_written_down_as_the_policy_says",
    "members::failover::nothing_acknowledged_is_lost_when_the_leader_is_killed",
    "members::keys::nodes_and_pods_follow_the_keys_of_the_cluster",
    "monitoring::node",
    "nodes::dual",
    "nodes::pods_of_two_nodes_reach_each_other_as_far_as_policies_allow",
    "nodes::pool::an_address_that_is_led_to_a_node_is_answered_there",
    "operators::kopf",
    "pods::configuration::volumes_of_every_kind_are_mounted",
    "pods::devices::cdi_devices_are_allocated_without_a_plugin",
    "pods::life::readiness_decides_who_is_behind_the_service",
    "pods::network::a_service_answers_inside_and_outside",
    "pods::network::names_resolve_as_the_specification_says",
    "pods::security::a_container_runs_as_the_user_it_asks_for",
    "pods::sidecars::sidecars_start_before_the_others_and_end_after_them",
    "repair::advice::one_node_is_repaired_as_advised",
    "safety::data::a_scripted_purge_of_a_single_machine_keeps_only_retained_volumes",
    "scale::connections",
    "sleep::services_sleep_and_wake",
    "storage::backups",
    "storage::copies::moves::moves_under_writes_lose_no_row",
    "storage::copies::snapshots",
    "storage::copies::standby",
    "storage::csi::block_volumes_work_and_a_purge_spares_a_volume_that_stays_mounted",
    "storage::local::a_claim_keeps_its_data_until_it_is_deleted",
    "storage::nfs",
    "storage::volume_snapshots",
    "support_bundle::a_bundle_has_no_secret_and_needs_no_server",
    "upgrade::rolling::skiff_up_upgrades_in_place",
    "workloads::batch::a_cron_job_runs_keeps_its_history_and_can_be_started_by_hand",
    "workloads::daemonset::a_template_rolls_out_with_surge_and_can_be_undone",
    "workloads::quota::a_replication_controller_stays_within_its_quota",
    "workloads::statefulset::each_pod_keeps_its_claim_until_it_is_scaled_down",
];

/// The tests that CI runs as root too, because they differ: a root node has no user namespace, sets cgroup
/// limits, mounts on the host and routes pods' traffic through the host's kernel.
const ROOT_DIFFERS: &[&str] = &[
    // These tests concern isolation and the users of containers.
    "pods::images::a_personal_login_serves_the_command_and_pods_only_if_lent",
    "pods::images::an_image_with_odd_layers_and_volumes_runs",
    "pods::isolation",
    "pods::security",
    "pods::sidecars::a_debugging_container_sees_the_one_it_targets",
    "pods::sidecars::containers_that_share_their_processes_see_each_other",
    "pods::spec",
    "kubectl::stream::exec_gives_a_terminal",
    // These tests concern the network.
    "development::exec",
    "development::laptop",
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
    "host_paths",
    "pods::cleanup",
    "pods::configuration::volumes_of_every_kind_are_mounted",
    "pods::devices::cdi_devices_are_allocated_without_a_plugin",
    "pods::restart::files_and_logs_outlast_down_and_a_reboot_but_not_their_pod",
    "pods::storage",
    "storage::local",
    "storage::nfs",
    "storage::permissions::a_foreign_folder_gets_the_command_that_cures_it",
    "storage::permissions::a_static_volume_has_its_mount_options_and_its_group",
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
    "upgrade::rolling",
    "upgrade::supervisors",
];

/// Pairs of a test that CI runs and its variants: slow tests of the same feature with more nodes, another
/// fault, a further option or a real program. The release check runs the variants, through `./test
/// --repeats`. The only test of a feature, or of a guard against data loss or a leak, is never a variant.
const VARIANTS: &[(&str, &[&str])] = &[
    (
        "clients::dashboard::the_dashboard_is_guarded_live_and_keeps_markup_as_text",
        &["clients::dashboard::the_map_shows_gateways_and_the_traffic_of_routes"],
    ),
    ("command_line::one_cluster", &["development::first_hour"]),
    (
        "upgrade::command::three_machines_are_upgraded_under_load_and_through_kills",
        &[
            "upgrade::command::two_servers_get_the_steps_for_an_earlier_release_and_are_then_upgraded_with_consent",
        ],
    ),
    (
        "development::nodes::the_work_of_a_killed_server_moves_to_the_others",
        &[
            "members::failover::controllers_and_scheduler_move_with_the_leader",
            "nodes::partitions_new_addresses_and_dead_nodes_heal",
        ],
    ),
    (
        "faults::commands::every_command_can_be_interrupted_and_then_repeated_or_purged",
        &["faults::commands::planted_flaws_are_caught"],
    ),
    (
        "faults::traffic::a_rolling_update_fails_no_request",
        &[
            "faults::traffic::a_rolling_update_of_servers_that_end_at_once_fails_no_request",
            "faults::traffic::ten_thousand_requests_spread_evenly_and_none_fails",
        ],
    ),
    (
        "images::cluster::a_tag_means_one_digest_on_every_node",
        &["images::cluster::containers_restart_without_the_tag_and_without_a_server"],
    ),
    (
        "images::sharing::a_peer_stands_in_for_a_registry_that_is_down",
        &["images::sharing::five_nodes_download_once_although_the_first_is_killed_halfway"],
    ),
    (
        "ingress::acme::only_the_owner_of_a_host_gets_a_certificate_within_its_limits",
        &["ingress::acme::a_new_leader_completes_a_pending_renewal"],
    ),
    (
        "ingress::gateway::gateways_share_the_nodes_ports_while_their_crds_exist",
        &["ingress::gateway::a_gateway_keeps_its_pool_address_beside_the_ingress"],
    ),
    (
        "kubectl::node",
        &["workloads::daemonset::a_drain_evicts_stateful_pods_and_leaves_daemon_pods"],
    ),
    ("kubectl::stream", &["kubectl::versions"]),
    (
        "members::address",
        &["members::membership::a_member_that_comes_back_under_another_address_goes_on"],
    ),
    (
        "members::agents::nodes_and_their_streams_go_on_when_the_server_they_joined_is_killed",
        &["members::agents::a_follower_reaches_a_node_that_is_connected_to_another_follower"],
    ),
    (
        "members::clock::certificates_are_renewed_before_they_end_without_a_restart",
        &["members::clock::a_clock_that_is_years_ahead_costs_the_others_nothing"],
    ),
    (
        "members::failover::nothing_acknowledged_is_lost_when_the_leader_is_killed",
        &[
            "members::failover::a_hanging_leader_is_replaced_and_follows_when_it_wakes",
            "members::failover::a_leader_that_ends_hands_over",
        ],
    ),
    (
        "members::membership::a_dead_member_is_replaced_and_a_needed_one_is_not_removed",
        &["members::membership::members_that_are_removed_while_they_run_end"],
    ),
    (
        "nodes::nat::a_rented_server_and_a_worker_at_home_form_a_cluster",
        &[
            "nodes::nat::workers_with_one_address_behind_two_nats_survive_lost_mappings",
            "nodes::a_node_behind_a_router_and_a_narrow_wire_stays_within_reach",
        ],
    ),
    (
        "nodes::restart::upgrades_of_two_hosts_fail_no_request",
        &[
            "nodes::restart::an_upgrade_of_local_nodes_fails_no_request",
            "nodes::restart::a_drain_ends_with_the_fifth_one_with_down_or_at_its_timeout",
            "ingress::front_door",
        ],
    ),
    (
        "repair::advice::one_node_is_repaired_as_advised",
        &[
            "repair::advice::one_server_with_a_worker_is_repaired_as_advised",
            "repair::advice::three_servers_are_repaired_as_advised",
        ],
    ),
    (
        "sleep::services_sleep_and_wake",
        &["sleep::example", "sleep::race"],
    ),
    (
        "storage::cluster_backups::the_volumes_of_workers_are_saved_and_reach_their_pods_again",
        &["storage::cluster_backups::the_volume_of_a_local_node_comes_back_on_a_node_of_another_name"],
    ),
    (
        "storage::csi::a_driver_is_called_as_by_the_kubelet_through_faults_and_restarts",
        &["storage::csi::further_capabilities_and_faults_of_drivers_are_handled_as_by_the_kubelet"],
    ),
    (
        "storage::verdict::a_rollback_is_remembered_and_lost_files_are_reported",
        &["storage::verdict::the_advice_for_a_replaced_disk_works_on_a_single_node"],
    ),
    (
        "upgrade::rolling::skiff_up_upgrades_in_place",
        &[
            "upgrade::rolling::three_servers_and_two_nodes_are_upgraded_one_at_a_time",
            "upgrade::rolling::local_nodes_are_upgraded_in_place",
            "upgrade::stopped::three_stopped_servers_and_two_nodes_open",
        ],
    ),
    (
        "workloads::batch::an_indexed_job_with_a_sidecar_completes_and_expires",
        &[
            "workloads::batch::counts_are_exact_when_the_server_is_killed",
            "workloads::batch::each_pod_runs_once_when_the_agent_is_killed",
        ],
    ),
    (
        "workloads::quota::a_replication_controller_stays_within_its_quota",
        &["workloads::quota::creates_and_deletes_through_three_servers_never_exceed_a_quota"],
    ),
];
