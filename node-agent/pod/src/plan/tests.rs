use serde_json::{Value, json};

use super::*;
use crate::model::{FailedProbe, WaitingReason};

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(1_000_000 + seconds).expect("time")
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}))
        .expect("pod")
}

fn deleted(spec: Value, grace_s: i64) -> Pod {
    let mut pod = pod(spec);
    pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(grace_s)));
    pod.metadata.deletion_grace_period_seconds = Some(grace_s);
    pod
}

fn view(containers: &[(&str, State)]) -> View {
    let mut view = View {
        sandbox: Sandbox::Ready(None),
        volumes: Step::Ready,
        start_time: Some(at(0)),
        ..View::default()
    };
    for (name, state) in containers {
        let started = state.started_at().is_some();
        let instance = Instance {
            image: Image::Present,
            state: state.clone(),
            started,
            ready: started,
            image_name: "i".into(),
            ..Instance::default()
        };
        view.containers.insert((*name).to_owned(), instance);
    }
    view
}

fn running() -> State {
    State::Running { started_at: at(0) }
}

fn exited(code: i32, finished: i64) -> State {
    State::Exited(Termination {
        code,
        signal: None,
        reason: "Error".into(),
        message: None,
        started_at: Some(at(finished - 1)),
        finished_at: at(finished),
        container_id: String::new(),
        again: false,
    })
}

fn start(name: &str) -> Action {
    Action::Start(name.into())
}

fn two() -> Value {
    json!({"containers": [{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]})
}

#[test]
fn a_new_pod_gets_everything_at_once() {
    let plan = plan(&pod(two()), &View::default(), at(0));
    assert_eq!(
        plan.actions,
        [
            Action::Sandbox,
            Action::Volumes,
            Action::Pull("a".into()),
            Action::Pull("b".into())
        ]
    );
}

#[test]
fn what_is_under_way_is_not_asked_for_again() {
    let mut view = view(&[("a", State::Creating), ("b", running())]);
    view.sandbox = Sandbox::Creating;
    view.volumes = Step::Doing;
    assert_eq!(plan(&pod(two()), &view, at(0)).actions, []);
}

#[test]
fn a_container_waits_for_sandbox_and_volumes() {
    let mut view = view(&[("a", State::Waiting), ("b", State::Waiting)]);
    view.sandbox = Sandbox::Creating;
    assert_eq!(plan(&pod(two()), &view, at(0)).actions, []);
    view.sandbox = Sandbox::Ready(None);
    assert_eq!(plan(&pod(two()), &view, at(0)).actions, [start("a"), start("b")]);
}

fn with_init() -> Value {
    json!({
        "initContainers": [
            {"name": "i1", "image": "i"},
            {"name": "s", "image": "i", "restartPolicy": "Always"},
            {"name": "i2", "image": "i"}
        ],
        "containers": [{"name": "a", "image": "i"}]
    })
}

#[test]
fn init_containers_run_one_after_the_other() {
    let pod = pod(with_init());
    let order = |states: &[(&str, State)]| {
        let mut all = view(&[
            ("i1", State::Waiting),
            ("s", State::Waiting),
            ("i2", State::Waiting),
            ("a", State::Waiting),
        ]);
        all.containers.extend(view(states).containers);
        plan(&pod, &all, at(100)).actions
    };
    assert_eq!(order(&[]), [start("i1")]);
    assert_eq!(order(&[("i1", running())]), []);
    assert_eq!(order(&[("i1", exited(0, 1))]), [start("s")]);
    assert_eq!(order(&[("i1", exited(0, 1)), ("s", running())]), [start("i2")]);
    assert_eq!(
        order(&[("i1", exited(0, 1)), ("s", running()), ("i2", exited(0, 2))]),
        [start("a")]
    );
    // A failed one is tried again.
    assert_eq!(order(&[("i1", exited(1, 1))]), [start("i1")]);
}

#[test]
fn a_sidecar_that_has_not_started_holds_the_next_back() {
    let mut view = view(&[
        ("i1", exited(0, 1)),
        ("s", running()),
        ("i2", State::Waiting),
        ("a", State::Waiting),
    ]);
    view.containers.get_mut("s").expect("sidecar").started = false;
    assert_eq!(plan(&pod(with_init()), &view, at(5)).actions, []);
}

#[test]
fn a_sidecar_that_ends_is_started_again_beside_running_containers() {
    let view = view(&[
        ("i1", exited(0, 1)),
        ("s", exited(1, 4)),
        ("i2", exited(0, 2)),
        ("a", running()),
    ]);
    assert_eq!(plan(&pod(with_init()), &view, at(5)).actions, [start("s")]);
}

#[test]
fn a_failed_init_container_ends_a_pod_that_never_restarts() {
    let mut spec = with_init();
    spec["restartPolicy"] = "Never".into();
    let view = view(&[
        ("i1", exited(1, 1)),
        ("s", State::Waiting),
        ("i2", State::Waiting),
        ("a", State::Waiting),
    ]);
    let plan = plan(&pod(spec), &view, at(5));
    assert_eq!(plan.actions, [Action::Teardown]);
    assert!(plan.finished);
}

#[test]
fn the_first_restart_is_immediate_and_the_next_waits() {
    let pod = pod(two());
    let mut view = view(&[("a", exited(1, 10)), ("b", running())]);
    assert_eq!(plan(&pod, &view, at(10)).actions, [start("a")]);
    view.containers.get_mut("a").expect("a").backoff_s = 10;
    // The exit itself is shown briefly.
    let ended = plan(&pod, &view, at(10));
    assert_eq!(ended.actions, []);
    assert_eq!(ended.wake, Some(at(11)));
    assert!(ended.backing_off.is_empty());
    let waiting = plan(&pod, &view, at(12));
    assert_eq!(waiting.actions, []);
    assert_eq!(waiting.wake, Some(at(20)));
    assert_eq!(waiting.backing_off, ["a"]);
    assert_eq!(plan(&pod, &view, at(20)).actions, [start("a")]);
}

#[test]
fn the_back_off_doubles_up_to_five_minutes_and_starts_over_after_ten_good_ones() {
    let State::Exited(mut ended) = exited(1, 10) else {
        panic!("exited")
    };
    let steps: Vec<u32> = std::iter::successors(Some(0), |s| Some(next_backoff(*s, &ended)))
        .take(8)
        .collect();
    assert_eq!(steps, [0, 10, 20, 40, 80, 160, 300, 300]);
    ended.started_at = Some(at(10 - 600));
    assert_eq!(next_backoff(300, &ended), 10);
    let instance = Instance {
        backoff_s: 300,
        ..Instance::default()
    };
    assert_eq!(backoff_end(&instance, &ended), ended.finished_at);
}

#[test]
fn restart_policies_decide() {
    let container = |value: Value| serde_json::from_value::<Container>(value).expect("container");
    let ended = |code| match exited(code, 1) {
        State::Exited(ended) => ended,
        _ => panic!("exited"),
    };
    let runs = |policy: &str, code: i32| {
        let mut spec = two();
        spec["restartPolicy"] = policy.into();
        restarts(&pod(spec), &container(json!({"name": "a"})), &ended(code))
    };
    assert!(runs("Always", 0) && runs("Always", 1));
    assert!(!runs("OnFailure", 0) && runs("OnFailure", 1));
    assert!(!runs("Never", 0) && !runs("Never", 1));
    let rule = json!({"name": "a", "restartPolicy": "Never", "restartPolicyRules": [
        {"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]});
    assert!(restarts(&pod(two()), &container(rule.clone()), &ended(42)));
    assert!(!restarts(&pod(two()), &container(rule), &ended(1)));
}

#[test]
fn a_finished_pod_gives_its_sandbox_up_and_stays() {
    let mut spec = two();
    spec["restartPolicy"] = "Never".into();
    let mut view = view(&[("a", exited(0, 1)), ("b", exited(1, 1))]);
    let plan_now = plan(&pod(spec.clone()), &view, at(5));
    assert_eq!(plan_now.actions, [Action::Teardown]);
    view.sandbox = Sandbox::Removed;
    assert_eq!(plan(&pod(spec), &view, at(5)).actions, []);
}

#[test]
fn deletion_stops_containers_then_sidecars_then_everything() {
    let pod = deleted(with_init(), 30);
    let states = |a: State, s: State| view(&[("i1", exited(0, 1)), ("s", s), ("i2", exited(0, 2)), ("a", a)]);
    let stops = |view: &View| -> Vec<String> {
        plan(&pod, view, at(0))
            .actions
            .into_iter()
            .map(|action| match action {
                Action::Stop { name, after, .. } => format!("{name} after {after:?}"),
                other => format!("{other:?}"),
            })
            .collect()
    };
    assert_eq!(
        stops(&states(running(), running())),
        [r#"s after ["a"]"#, "a after []"]
    );
    let stopping = State::Stopping {
        started_at: at(0),
        grace_s: 30,
    };
    assert!(stops(&states(stopping.clone(), stopping)).is_empty());
    assert_eq!(stops(&states(exited(0, 3), running())), ["s after []"]);
    let mut ended = states(exited(0, 3), exited(0, 4));
    assert_eq!(stops(&ended), ["Teardown"]);
    ended.sandbox = Sandbox::Removed;
    // Finalizers may delay the deletion; the pod's files stay as long as its object.
    assert_eq!(stops(&ended), ["Finalize"]);
    ended.gone = true;
    assert_eq!(stops(&ended), ["Forget"]);
}

#[test]
fn the_sidecars_of_a_completed_pod_are_signalled_from_the_last_to_the_first() {
    let sidecar = |name| json!({"name": name, "image": "i", "restartPolicy": "Always"});
    let pod = pod(
        json!({"restartPolicy": "Never", "initContainers": [sidecar("s"), sidecar("t")], "containers": [{"name": "a"}]}),
    );
    let view = view(&[("s", running()), ("t", running()), ("a", exited(0, 1))]);
    let actions = plan(&pod, &view, at(2)).actions;
    let [
        Action::Stop { after: first, .. },
        Action::Stop { after: second, .. },
    ] = &actions[..]
    else {
        panic!("{actions:?}");
    };
    assert_eq!(*first, ["t"]);
    assert!(second.is_empty());
}

#[test]
fn a_post_start_hook_holds_the_later_containers_unless_its_own_cannot_start() {
    let hooked = json!({"name": "b", "image": "i", "lifecycle": {"postStart": {"sleep": {"seconds": 1}}}});
    let pod = pod(json!({"containers": [{"name": "a", "image": "i"}, hooked, {"name": "c", "image": "i"}]}));
    let actions = |change: &dyn Fn(&mut Instance)| {
        let mut view = view(&["a", "b", "c"].map(|name| (name, State::Waiting)));
        change(view.containers.get_mut("b").expect("b"));
        plan(&pod, &view, at(1)).actions
    };
    assert_eq!(actions(&|_| ()), [start("a"), start("b")]);
    let pull = Action::Pull("b".into());
    assert_eq!(actions(&|b| b.image = Image::Unknown), [start("a"), pull]);
    let pulling = Image::Pulling {
        waiting: None,
        backoff_s: 0,
    };
    assert_eq!(actions(&|b| b.image = pulling.clone()), [start("a")]);
    assert_eq!(actions(&|b| b.state = State::Creating), [start("a")]);
    assert_eq!(
        actions(&|b| (b.state, b.hooking) = (running(), true)),
        [start("a")]
    );
    assert_eq!(actions(&|b| b.state = running()), [start("a"), start("c")]);
    let crashing = |b: &mut Instance| (b.state, b.backoff_s) = (exited(1, 0), 10);
    assert_eq!(actions(&crashing), [start("a"), start("c")]);
}

#[test]
fn a_shorter_grace_period_is_heeded_while_stopping() {
    let view = view(&[
        (
            "a",
            State::Stopping {
                started_at: at(0),
                grace_s: 30,
            },
        ),
        ("b", exited(0, 1)),
    ]);
    let again = plan(&deleted(two(), 1), &view, at(2));
    assert!(matches!(&again.actions[..], [Action::Stop { grace_s: 1, .. }]));
    assert!(plan(&deleted(two(), 30), &view, at(2)).actions.is_empty());
}

#[test]
fn a_deleted_pod_waits_for_what_is_under_way() {
    let mut view = view(&[("a", State::Waiting), ("b", State::Waiting)]);
    view.sandbox = Sandbox::Creating;
    let waiting = plan(&deleted(two(), 30), &view, at(0));
    assert!(waiting.actions.is_empty() && waiting.finished, "{waiting:?}");
    view.sandbox = Sandbox::Absent;
    view.volumes = Step::Doing;
    assert_eq!(plan(&deleted(two(), 30), &view, at(0)).actions, []);
}

#[test]
fn an_unhealthy_container_is_stopped_with_the_probes_grace() {
    let mut view = view(&[("a", running()), ("b", running())]);
    view.containers.get_mut("a").expect("a").unhealthy = Some(FailedProbe {
        message: "failed".into(),
        grace_s: Some(3),
    });
    let stop = Action::Stop {
        name: "a".into(),
        why: "failed".into(),
        grace_s: 3,
        again: true,
        after: Vec::new(),
    };
    assert_eq!(
        plan(&pod(two()), &view, at(1)).actions,
        std::slice::from_ref(&stop)
    );
    // The pod does not resume after a restart of the agent either.
    view.containers.get_mut("a").expect("a").state = State::Stopping {
        started_at: at(0),
        grace_s: 3,
    };
    let saved = serde_json::to_value(&view).expect("a note");
    let mut restored: View = serde_json::from_value(saved).expect("a view");
    restored.adopt(&pod(two()));
    assert!(plan(&pod(two()), &restored, at(1)).actions.contains(&stop));
    view.containers.get_mut("a").expect("a").state = running();
    let mut spec = two();
    spec["restartPolicy"] = "Never".into();
    let stop = &plan(&pod(spec), &view, at(1)).actions[0];
    assert!(matches!(stop, Action::Stop { again: false, .. }));
}

#[test]
fn a_container_that_was_told_to_end_for_the_next_one_is_no_success() {
    let mut spec = two();
    spec["restartPolicy"] = "OnFailure".into();
    let mut view = view(&[("a", exited(0, 1)), ("b", exited(0, 1))]);
    assert_eq!(plan(&pod(spec.clone()), &view, at(5)).actions, [Action::Teardown]);
    let State::Exited(ended) = &mut view.containers.get_mut("a").expect("a").state else {
        panic!("exited")
    };
    ended.again = true;
    assert_eq!(plan(&pod(spec), &view, at(5)).actions, [start("a")]);
}

#[test]
fn init_containers_run_again_in_a_new_sandbox() {
    let pod = pod(with_init());
    let mut view = view(&[
        ("i1", exited(0, 1)),
        ("s", exited(137, 5)),
        ("i2", exited(0, 2)),
        ("a", exited(137, 5)),
    ]);
    view.initialized = true;
    assert_eq!(plan(&pod, &view, at(5)).actions, [start("s"), start("a")]);
    view.start_over(&pod);
    for (name, next) in [("i1", exited(0, 6)), ("s", running()), ("i2", exited(0, 7))] {
        assert_eq!(plan(&pod, &view, at(7)).actions, [start(name)]);
        let instance = view.containers.get_mut(name).expect(name);
        instance.state = next;
        instance.started = true;
    }
    assert_eq!(plan(&pod, &view, at(7)).actions, [start("a")]);
}

#[test]
fn a_pod_that_has_ended_stays_so() {
    let mut spec = two();
    spec["activeDeadlineSeconds"] = 60.into();
    let mut evicted = pod(spec.clone());
    evicted.status = serde_json::from_value(json!({"phase": "Failed", "reason": crate::model::EVICTED})).ok();
    let after_a_reboot = view(&[("a", exited(137, 1)), ("b", State::Waiting)]);
    assert_eq!(plan(&evicted, &after_a_reboot, at(5)).actions, [Action::Teardown]);
    assert_eq!(deadline(&evicted, &after_a_reboot), None);
    spec["restartPolicy"] = "Never".into();
    let succeeded = view(&[("a", exited(0, 1)), ("b", exited(0, 1))]);
    assert_eq!(deadline(&pod(spec), &succeeded), None);
}

#[test]
fn another_image_restarts_the_container() {
    let mut view = view(&[("a", running()), ("b", running())]);
    view.containers.get_mut("b").expect("b").image_name = "old".into();
    assert!(
        matches!(&plan(&pod(two()), &view, at(1)).actions[..], [Action::Stop { name, .. }] if name == "b")
    );
}

#[test]
fn a_waiting_container_starts_at_its_retry_time() {
    let mut view = view(&[("a", State::Waiting), ("b", running())]);
    let waiting = WaitingReason {
        reason: "CreateContainerConfigError".into(),
        message: String::new(),
        until: at(7),
    };
    view.containers.get_mut("a").expect("a").waiting = Some(waiting);
    assert_eq!(plan(&pod(two()), &view, at(1)).wake, Some(at(7)));
    assert_eq!(plan(&pod(two()), &view, at(7)).actions, [start("a")]);
}

#[test]
fn a_deadline_wakes_and_a_failure_winds_down() {
    let mut spec = two();
    spec["activeDeadlineSeconds"] = 60.into();
    let pod = pod(spec);
    let mut view = view(&[("a", running()), ("b", running())]);
    assert_eq!(plan(&pod, &view, at(1)).wake, Some(at(60)));
    view.failure = Some(crate::failure::Failure::deadline_exceeded());
    assert_eq!(plan(&pod, &view, at(60)).actions.len(), 2);
}

proptest::proptest! {
    /// In any state there is at most one action per container, and nothing starts in a terminating pod.
    #[test]
    fn no_container_is_asked_for_two_things_at_once(codes in proptest::collection::vec(0u8..6, 4), gone in proptest::bool::ANY) {
        let states: Vec<State> = codes.iter().map(|code| match code {
            0 => State::Waiting,
            1 => State::Creating,
            2 => running(),
            3 => State::Stopping { started_at: at(0), grace_s: 30 },
            4 => exited(0, 1),
            _ => exited(1, 1),
        }).collect();
        let mut view = view(&[("i1", states[0].clone()), ("s", states[1].clone()), ("i2", states[2].clone()), ("a", states[3].clone())]);
        view.gone = gone;
        let plan = plan(&pod(with_init()), &view, at(100));
        let mut names = Vec::new();
        for action in &plan.actions {
            match action {
                Action::Start(name) => {
                    proptest::prop_assert!(!gone);
                    proptest::prop_assert!(!view.containers[name].state.is_alive());
                    names.push(name.clone());
                }
                Action::Stop { name, .. } | Action::Pull(name) => names.push(name.clone()),
                _ => {}
            }
        }
        let count = names.len();
        names.sort();
        names.dedup();
        proptest::prop_assert_eq!(names.len(), count);
        if plan.finished {
            proptest::prop_assert!(view.containers.values().all(|i| !i.state.is_alive()));
        }
    }
}

#[test]
fn an_ephemeral_container_starts_whatever_the_others_wait_for() {
    let pod = pod(
        json!({"containers": [{"name": "a"}], "initContainers": [{"name": "i"}],
        "ephemeralContainers": [{"name": "debug"}]}),
    );
    let stuck = view(&[("i", running()), ("a", State::Waiting), ("debug", State::Waiting)]);
    assert_eq!(plan(&pod, &stuck, at(5)).actions, [start("debug")]);
}

#[test]
fn a_containers_own_policy_and_rules_go_before_the_pods() {
    let rule = json!({"action": "Restart", "exitCodes": {"operator": "NotIn", "values": [0, 1]}});
    let pod = pod(json!({"restartPolicy": "Always", "containers": [
        {"name": "a", "image": "i", "restartPolicy": "Never", "restartPolicyRules": [rule]}]}));
    let after = |code| plan(&pod, &view(&[("a", exited(code, 5))]), at(5)).actions;
    assert_eq!(after(42), [start("a")]);
    assert_eq!(after(1), [Action::Teardown]);
}

#[test]
fn a_rule_kills_all_containers_and_starts_over_with_the_first_init_container() {
    let mut spec = with_init();
    spec["restartPolicy"] = json!("Never");
    spec["containers"][0]["restartPolicy"] = json!("Never");
    spec["containers"][0]["restartPolicyRules"] =
        json!([{"action": RESTART_ALL, "exitCodes": {"operator": "In", "values": [42]}}]);
    let pod = pod(spec);
    let with_sidecar = |state| {
        let mut view = view(&[
            ("i1", exited(0, 1)),
            ("s", state),
            ("i2", exited(0, 2)),
            ("a", exited(42, 5)),
        ]);
        view.initialized = true;
        view
    };
    let actions = |view: &View| plan(&pod, view, at(5)).actions;
    let killed = actions(&with_sidecar(running()));
    assert!(matches!(&killed[..], [Action::Stop { name, grace_s: 0, again: true, .. }] if name == "s"));
    let stopping = State::Stopping {
        started_at: at(0),
        grace_s: 0,
    };
    assert_eq!(actions(&with_sidecar(stopping)), []);
    let mut view = with_sidecar(exited(137, 5));
    assert_eq!(actions(&view), [Action::StartOver]);
    view.restart_all(&pod);
    assert_eq!(actions(&view), [start("i1")]);
}

#[test]
fn a_pod_level_resize_changes_the_containers_that_inherit_and_then_the_pod() {
    use skiff_pod_spec::resources::pod_level;

    let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let [old, new] = ["3", "2"].map(|cpu| {
        pod(json!({"resources": {"limits": {"cpu": cpu}}, "containers": [
            {"name": "a", "image": "i"},
            {"name": "b", "image": "i", "resizePolicy": policy},
            {"name": "c", "image": "i", "resizePolicy": policy, "resources": {"limits": {"cpu": "1"}}},
        ]}))
    });
    let mut view = view(&[("a", running()), ("b", running()), ("c", running())]);
    for (name, instance) in &mut view.containers {
        instance.given = crate::resize::resources(&old).remove(name);
    }
    view.assume_pod_level(&pod_level(&old));
    assert!(plan(&old, &view, at(1)).actions.is_empty(), "after an upgrade");
    let first = plan(&new, &view, at(1)).actions;
    assert!(matches!(&first[..], [Action::Resize(a), Action::Stop { name, .. }] if a == "a" && name == "b"));
    for instance in view.containers.values_mut() {
        instance.pod_level = Some(pod_level(&new));
    }
    assert_eq!(plan(&new, &view, at(1)).actions, [Action::ResizePod]);
    view.pod_level = Some(pod_level(&new));
    assert!(plan(&new, &view, at(1)).actions.is_empty());
    view.pod_level_is_uncertain = true;
    assert_eq!(
        plan(&new, &view, at(1)).actions,
        [Action::ResizePod],
        "after a reverted resize"
    );
}

#[test]
fn a_clock_that_is_set_back_prolongs_no_backoff_or_grace_period() {
    let mut view = view(&[("a", exited(1, 0)), ("b", running())]);
    view.containers.get_mut("a").expect("a").backoff_s = 300;
    let restarts_at = |now| plan(&pod(two()), &view, at(now)).actions.contains(&start("a"));
    assert!(!restarts_at(0));
    assert!(restarts_at(-3600));

    view.terminating_since = Some(at(0));
    let actions = plan(&deleted(two(), 30), &view, at(-3600)).actions;
    assert!(
        matches!(actions[..], [Action::Stop { grace_s: 30, .. }]),
        "{actions:?}"
    );
}

#[test]
fn a_replacement_lasts_until_the_new_instance_runs_or_a_step_fails() {
    let spec = json!({"containers": [{"name": "a", "image": "new"}]});
    let mut stopped = exited(0, 1);
    if let State::Exited(ended) = &mut stopped {
        ended.again = true;
    }
    let waiting = WaitingReason {
        reason: "ErrImagePull".into(),
        message: String::new(),
        until: at(10),
    };
    for (state, name, image, expected) in [
        (running(), "old", Image::Unknown, true),
        (
            stopped.clone(),
            "old",
            Image::Pulling {
                waiting: None,
                backoff_s: 0,
            },
            true,
        ),
        (State::Creating, "new", Image::Present, true),
        (running(), "new", Image::Present, false),
        (exited(128, 1), "new", Image::Present, false),
        (
            stopped,
            "old",
            Image::Pulling {
                waiting: Some(waiting),
                backoff_s: 10,
            },
            false,
        ),
    ] {
        let mut view = view(&[("a", state)]);
        let instance = view.containers.get_mut("a").expect("instance");
        instance.image_name = name.into();
        instance.image = image;
        instance.attempt = 1;
        assert_eq!(is_replacing(&pod(spec.clone()), &view), expected, "{view:?}");
        assert!(!is_replacing(&deleted(spec.clone(), 30), &view));
    }
}
