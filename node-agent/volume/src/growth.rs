//! The cost of a pod's volumes, as its lists and the objects that they refer to grow.

use std::{collections::BTreeMap, convert::Infallible, path::PathBuf, sync::Arc};

use futures::future::join_all;
use http::{Request, Response};
use k8s_openapi::api::core::v1::Pod;
use kube::{Client, client::Body};
use serde_json::json;
use skiff_growth::{Meter, Scenario, sample};
use skiff_pod_spec::{PodDirs, downward::Facts};
use skiff_tasks::Tasks;

use crate::{
    Error, Mounted, binds,
    files::{Assembler, Content, Fields},
    make_mount_points,
    objects::{Freshness, Objects},
    payload::Reader,
    plugin::ReadyVolume,
    space::Space,
};

/// Reads the objects of all volumes from a mock of the API, and lists their files.
fn list_files(objects: &skiff_growth::Objects, meter: &mut Meter) {
    let pod: Pod = objects.one("Pod");
    let [config_map, secret] =
        ["ConfigMap", "Secret"].map(|kind| objects.one::<serde_json::Value>(kind).to_string());
    let server = tower::service_fn(move |request: Request<Body>| {
        let body = match request.uri().path() {
            path if path.contains("/configmaps/") => config_map.as_str(),
            path if path.contains("/secrets/") => secret.as_str(),
            _ => r#"{"metadata": {}, "items": []}"#,
        };
        std::future::ready(Ok::<_, Infallible>(Response::new(Body::from(
            body.as_bytes().to_vec(),
        ))))
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let _entered = runtime.enter();
    let tasks = Tasks::default();
    let cache = Objects::start(Client::new(server, ""), &tasks);
    let reader = Reader {
        objects: &cache,
        pod: &pod,
        freshness: Freshness::Since(tokio::time::Instant::now()),
    };
    let volumes = pod.spec.as_ref().unwrap().volumes.as_deref().unwrap();
    let credential = |_, _, defaults| std::future::ready(Ok((Content::AllKeys(Arc::default()), defaults)));
    let parts = meter.measure("read", || {
        runtime.block_on(join_all(
            volumes.iter().map(|volume| reader.parts(volume, credential)),
        ))
    });
    let assembler = Assembler {
        pod: &pod,
        facts: &Facts::new("node", Vec::new(), Vec::new(), &Default::default()),
        fields: &Fields::default(),
        space: &Space::default(),
    };
    for (volume, parts) in volumes.iter().zip(parts) {
        let parts = parts.unwrap();
        match meter.measure("assemble", || assembler.assemble(&volume.name, &parts)) {
            Ok(_) => {}
            Err(limit @ Error::TooManyBytes) => meter.stop_at_limit(limit),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn files_cost_what_the_pod_and_its_objects_suggest() {
    let mut pod = sample("Pod");
    let labels = json!({"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]});
    pod["spec"]["volumes"] = json!([
        {"name": "config", "configMap": {"name": "shared"}},
        {"name": "secret", "secret": {"secretName": "shared"}},
        {"name": "downward", "downwardAPI": labels},
        {"name": "projected", "projected": {"sources": [{"configMap": {"name": "shared"}}]}},
    ]);
    Scenario::new(40)
        .grow_only(pod, &["metadata.labels", "metadata.annotations", "spec.volumes"])
        .grow_only(sample("ConfigMap"), &["data", "binaryData"])
        .grow_only(sample("Secret"), &["data"])
        .always(&["Pod.spec.volumes.configMap.items", "ConfigMap.data:length"])
        .always(&["Pod.spec.volumes.secret.items", "Secret.data:length"])
        .always(&[
            "Pod.metadata.annotations:length",
            "Pod.spec.volumes.downwardAPI.items",
        ])
        .always(&["Pod.spec.volumes.projected.sources", "ConfigMap.data"])
        .check(list_files);
}

#[test]
fn mounts_cost_what_their_number_suggests() {
    let mut pod = sample("Pod");
    pod["spec"]["volumes"] = json!([{"name": "shared", "emptyDir": {}}]);
    let dir = tempfile::tempdir().unwrap();
    let dirs = PodDirs {
        data: dir.path().join("data"),
        run: dir.path().join("run"),
        logs: dir.path().join("logs"),
    };
    let mounts = "Pod.spec.containers.volumeMounts";
    Scenario::new(10)
        .grow_only(pod, &["spec.containers.volumeMounts", "spec.containers.env"])
        .item(mounts, json!({"name": "shared", "mountPath": "/mnt/$name"}))
        .check(|objects, meter| {
            let spec = objects.one::<Pod>("Pod").spec.unwrap();
            let container = &spec.containers[0];
            let env = container.env.iter().flatten();
            let env = Vec::from_iter(env.map(|one| (one.name.clone(), one.value.clone().unwrap())));
            let volume = ReadyVolume::new(PathBuf::from("/volume"), false);
            let mounted = Mounted {
                volumes: BTreeMap::from([("shared".to_owned(), volume)]),
                ..Mounted::default()
            };
            meter.measure("host files", || mounted.host_files(container, &env));
            let binds = meter
                .measure("binds", || binds(&mounted, container, &env))
                .unwrap();
            meter
                .measure("mount points", || make_mount_points(&dirs, &binds))
                .unwrap();
        });
}
