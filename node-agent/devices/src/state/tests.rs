use super::*;
use crate::cdi::tests::{catalog, spec};

const GPU: &str = "a.test/gpu";

fn define(state: &mut State, devices: &[(&str, &str)]) {
    state.catalog = Arc::new(catalog(&[&[spec(GPU, devices)]]));
}

fn two_gpus(shares: u16) -> State {
    let mut state = State::new(Allocations::default(), [(GPU.to_owned(), shares)].into(), true);
    define(
        &mut state,
        &[
            ("0", "a ctl"),
            ("GPU-a", "a ctl"),
            ("1", "b ctl"),
            ("GPU-b", "b ctl"),
        ],
    );
    state
}

fn request(uid: &str) -> Request<'_> {
    Request {
        uid,
        container: "main",
        resource: GPU,
        count: 1,
        sequential: &[],
    }
}

/// Allocates for the pods with these one-letter UIDs, and returns the name of each one's device, or `-`.
fn allocate(state: &mut State, pods: &str) -> String {
    let one = |uid: char| {
        state
            .allocate_cdi(&request(&uid.to_string()))
            .map_or("-".into(), |names| names.concat())
    };
    pods.chars()
        .map(one)
        .collect::<String>()
        .replace("a.test/gpu=", "")
}

fn add_plugin(state: &mut State, resource: &str, ids: &[&str]) {
    let devices = ids.iter().map(|id| ((*id).to_owned(), true)).collect();
    state.plugins.insert(
        resource.into(),
        PluginState {
            devices,
            ..PluginState::lost(ids.len())
        },
    );
}

#[test]
fn pods_do_not_block_each_other_after_a_reboot_swaps_their_render_nodes() {
    let mut state = two_gpus(1);
    define(&mut state, &[("0", "a r128"), ("1", "b r129")]);
    assert_eq!(allocate(&mut state, "ab"), "01");
    define(&mut state, &[("0", "a r129"), ("1", "b r128")]);
    state.reset_pod("a");
    state.reset_pod("b");
    assert_eq!(allocate(&mut state, "ab"), "01");
}

#[test]
fn a_kind_with_no_shares_is_zeroed_once_and_then_left_alone() {
    assert_eq!(two_gpus(0).recount(), Report::default());
    let mut state = two_gpus(1);
    state.recount();
    state.shares.insert(GPU.into(), 0);
    let report = state.recount();
    assert_eq!(report.resources[GPU], Count::default());
    state.forget_withdrawn(&report);
    assert_eq!(state.recount(), Report::default());
}

#[test]
fn shares_are_spread_and_a_lower_factor_counts_the_earlier_holders() {
    let mut state = two_gpus(2);
    assert_eq!(allocate(&mut state, "abcdeb"), "0101-1");
    state.allocations.pods.remove("a");
    state.shares.clear();
    assert_eq!(allocate(&mut state, "ec"), "-0");
}

#[test]
fn a_renumbered_device_stays_with_its_holder() {
    let mut state = two_gpus(1);
    assert_eq!(allocate(&mut state, "a"), "0");
    define(&mut state, &[("0", "b ctl"), ("1", "a ctl")]);
    assert_eq!(allocate(&mut state, "bca"), "0-1");
}

#[test]
fn a_plugin_does_not_get_a_device_that_a_pod_has_from_the_files() {
    let mut state = two_gpus(1);
    assert_eq!(allocate(&mut state, "a"), "0");
    add_plugin(&mut state, GPU, &["GPU-a::1", "GPU-b::1", "unknown"]);
    assert_eq!(state.choose_ids(&request("b")).unwrap().free, ["GPU-b::1"]);
    assert_eq!(allocate(&mut state, "ab"), "0-");
    let conflict = |node: &str| state.conflict(&request("b"), &[node.into()].into());
    assert!(conflict("/absent/a").is_some() && conflict("/absent/ctl").is_none());
}

#[test]
fn the_files_do_not_offer_a_device_that_a_plugin_lists_or_gave_away() {
    let mut state = two_gpus(1);
    add_plugin(&mut state, "a.test/gpu.shared", &["GPU-a::0"]);
    assert_eq!(state.recount().resources[GPU].capacity, 1);
    let held = HeldDevices::Plugin {
        ids: vec!["GPU-a::0".into()],
        nodes: ["/absent/a".into()].into(),
    };
    state.allocations.record("a", request("a").allocation(held));
    state
        .plugins
        .values_mut()
        .for_each(|plugin| plugin.connection = Err(Instant::now() - 2 * PLUGIN_GRACE));
    assert_eq!(state.recount().resources["a.test/gpu.shared"], Count::default());
    assert_eq!(allocate(&mut state, "bc"), "1-");
}

#[test]
fn further_nodes_of_a_machine_have_no_devices() {
    let mut state = State {
        owns_machine: false,
        ..two_gpus(1)
    };
    assert_eq!(allocate(&mut state, "a"), "-");
    add_plugin(&mut state, GPU, &["x"]);
    assert!(state.choose_ids(&request("a")).is_none());
    assert_eq!(state.recount().resources[GPU], Count::default());
}
