//! The cost of planning a pod, as its lists and the objects of its environment grow.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Node, Pod, Taint};
use serde_json::json;
use skiff_growth::{Meter, Objects, Scenario, sample};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{Capacity, downward::Facts, huge_pages, placement, resources};
use skiff_traffic::ServiceLinks;
use skiff_volume::{Access, Bind, Mounted, Propagation};

use crate::{
    admit, cgroup,
    container::{run_as, spec, user},
    env, etc,
    model::{Image, Sandbox, State, Step, View},
    plan::plan,
    status::status,
    sysctls,
};

#[test]
fn the_plan_and_the_status_cost_what_the_pod_suggests() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = etc::Cluster {
        domain: "cluster.local",
        dns: [10, 96, 0, 10].into(),
        host_resolv_conf: None,
        host_hosts: "",
        node_name: "node",
    };
    let now = Timestamp::UNIX_EPOCH;
    let scenario = Scenario::new(80).grow(sample("Pod"));
    scenario
        .always(&["Pod.spec.dnsConfig.options"])
        .check(|objects, meter| {
            let pod: Pod = objects.one("Pod");
            meter.measure("admit", || {
                let placed = placement::selects(&pod, &Node::default())
                    && placement::tolerates(&pod, &Taint::default());
                let amounts = (resources::total_requests(&pod), huge_pages::named_by(&pod));
                (placed, amounts, admit::refusal(&pod, &["net.*".to_owned()]))
            });
            meter.measure("sandbox", || {
                etc::write(dir.path(), &pod, None, &cluster).unwrap();
                let limits = cgroup::initial_pod_resources(&Default::default(), &Capacity::default(), &pod);
                (sysctls::for_sandbox(&pod), limits)
            });
            let mut view = View::default();
            meter.measure("follow", || view.follow(&pod, &pod));
            view.sandbox = Sandbox::Ready(None);
            view.volumes = Step::Ready;
            for state in [State::Waiting, State::Running { started_at: now }] {
                for instance in view.containers.values_mut() {
                    instance.image = Image::Present;
                    instance.state = state.clone();
                }
                let plan = meter.measure("plan", || plan(&pod, &view, now));
                meter.measure("status", || status(&pod, None, &view, &plan, &[], now));
            }
        });
}

#[test]
fn the_configuration_of_containers_costs_what_the_pod_and_its_objects_suggest() {
    let mut pod = sample("Pod");
    let container = &mut pod["spec"]["containers"][0];
    container["envFrom"] = json!([{"configMapRef": {"name": "shared"}}, {"secretRef": {"name": "shared"}}]);
    let annotation = json!({"fieldRef": {"fieldPath": "metadata.annotations['shared']"}});
    container["env"] = json!([{"name": "NOTE", "valueFrom": annotation}]);
    Scenario::new(40)
        .grow(pod)
        .grow_only(sample("ConfigMap"), &["data"])
        .grow_only(sample("Secret"), &["data"])
        .always(&["Pod.spec.containers.env"])
        .always(&["Pod.spec.containers.args", "ConfigMap.data"])
        .always(&["Pod.spec.containers", "Secret.data:length"])
        .check(configure_containers);
}

fn configure_containers(objects: &Objects, meter: &mut Meter) {
    let pod: Pod = objects.one("Pod");
    let config_maps = BTreeMap::from([("shared".to_owned(), Arc::new(objects.one("ConfigMap")))]);
    let secrets = BTreeMap::from([("shared".to_owned(), Arc::new(objects.one("Secret")))]);
    let facts = Facts::new("node", Vec::new(), Vec::new(), &Capacity::default());
    let links = ServiceLinks::default();
    let pod_budget = env::PodBudget::default();
    for container in pod.init_and_main_containers() {
        let process = pod_budget.spend(&container.name, |budget| {
            let input = env::Input {
                pod: &pod,
                container,
                config_maps: &config_maps,
                secrets: &secrets,
                facts: &facts,
                volumes: &Mounted::default(),
                budget,
            };
            meter.measure("references", || env::references(container));
            let given = meter.measure("environment", || env::environment(&input, &links))?;
            let args = meter.measure("arguments", || {
                env::arguments(container, &[], &[], &given, budget)
            })?;
            meter.measure("merge", || given.for_process(&[], &[]));
            Ok(args)
        });
        match process {
            Ok(args) => drop(meter.measure("configuration", || configuration(&pod, container, args))),
            Err(limit @ (env::Error::TooLarge | env::Error::PodTooLarge | env::Error::TooManyLinks)) => {
                meter.stop_at_limit(limit)
            }
            Err(error) => panic!("{error}"),
        }
    }
}

fn configuration(pod: &Pod, container: &Container, args: Vec<String>) -> serde_json::Value {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.clone());
    let run_as = run_as(&security.unwrap_or_default(), &Default::default());
    let mounts = container.volume_mounts.iter().flatten();
    let binds = mounts.map(|mount| Bind {
        source: "/volume".into(),
        target: mount.mount_path.clone(),
        access: Access::from_mount(mount),
        recursive: true,
        propagation: Propagation::from_mount(mount),
        restrictions: Vec::new(),
    });
    spec::spec(&spec::Input {
        pod,
        container,
        args,
        cwd: "/".into(),
        user: user::resolve(&run_as, "", "", "").unwrap(),
        binds: binds.collect(),
        shm: Path::new("/shm"),
        resources: cgroup::initial_resources(&Default::default(), &Capacity::default(), pod, container),
        devices: Vec::new(),
        cgroups: false,
        rootless: true,
        single_id: false,
        is_machine: false,
        pid_of: None,
        oom_score_adj: cgroup::oom_score_adj(pod, container, 1 << 30),
        open_files: 1024,
        // The default filter has a large cost, which is the same for every pod.
        filter: &spec::Filter::Unconfined,
        root: Path::new("/root"),
    })
}
