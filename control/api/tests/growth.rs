//! The cost of a write, as the lists of each kind that a tenant can write grow. This is a program of its own,
//! because the counters replace its allocator.

mod support;

mod growth {
    use std::{collections::BTreeSet, path::Path, sync::Arc};

    use serde_json::{Value, json};
    use skiff_api::RequestContext;
    use skiff_auth::User;
    use skiff_growth::{Meter, Objects, Scenario, samples};
    use skiff_resources::{Part, Resource, find_kind, table, value::list};
    use skiff_schema::Writer;

    use crate::support::{Cluster, eventually};

    /// The folders whose drivers run the code that reads each kind after admission. A kind without any is
    /// read only by the API server, and by the controllers that follow the metadata of every object.
    const READERS: &[(&str, &[&str])] = &[
        (
            "ConfigMap",
            &["control/controllers", "node-agent/pod", "node-agent/volume"],
        ),
        ("CronJob", &["control/controllers"]),
        ("DaemonSet", &["control/controllers"]),
        ("Deployment", &["control/controllers"]),
        ("Event", &[]),
        ("HorizontalPodAutoscaler", &["control/controllers"]),
        ("Ingress", &["control/controllers", "node-agent/traffic"]),
        ("Job", &["control/controllers"]),
        ("Lease", &[]),
        ("NetworkPolicy", &["node-agent/traffic"]),
        ("PersistentVolumeClaim", &["control/controllers"]),
        (
            "Pod",
            &["control/controllers", "node-agent/pod", "node-agent/volume"],
        ),
        ("PodDisruptionBudget", &["control/controllers"]),
        ("ReplicaSet", &["control/controllers"]),
        ("ReplicationController", &["control/controllers"]),
        ("ResourceClaim", &[]),
        ("ResourceClaimTemplate", &[]),
        ("Role", &[]),
        ("RoleBinding", &[]),
        (
            "Secret",
            &["control/controllers", "node-agent/pod", "node-agent/volume"],
        ),
        (
            "Service",
            &["control/controllers", "control/gateway", "node-agent/traffic"],
        ),
        ("ServiceAccount", &["control/controllers"]),
        ("StatefulSet", &["control/controllers"]),
    ];

    /// Returns the stored kinds that the role `admin`, which includes `edit`, may create or change.
    fn tenant_kinds() -> Vec<&'static Resource> {
        let roles = skiff_auth::bootstrap::objects();
        let admin = roles
            .iter()
            .find(|role| role["metadata"]["name"] == "admin")
            .unwrap();
        let may_write = |row: &&Resource| {
            list(admin, "rules").iter().any(|rule| {
                let has = |field, name: &str| list(rule, field).iter().any(|one| one == name || one == "*");
                has("apiGroups", &row.group)
                    && has("resources", &row.plural)
                    && ["create", "update", "patch"]
                        .iter()
                        .any(|verb| has("verbs", verb))
            })
        };
        let stored = table()
            .iter()
            .map(Arc::as_ref)
            .filter(|row| row.verbs.contains(&"list"));
        stored.filter(may_write).collect()
    }

    fn row(object: &Value) -> &'static Resource {
        let text = |field: &str| object[field].as_str().unwrap();
        find_kind(text("apiVersion"), text("kind")).unwrap()
    }

    /// Returns a scenario for each kind. Only that of a pod has the pairs within a pod's spec.
    fn scenarios(sample_size: usize) -> impl Iterator<Item = Scenario> {
        let kinds = tenant_kinds();
        let is_written = move |object: &Value| {
            kinds
                .iter()
                .any(|kind| kind.is(&row(object).group, &row(object).plural))
        };
        samples().into_iter().filter(is_written).map(move |object| {
            let kind = &row(&object).kind;
            let templates = ["spec.template", "spec.jobTemplate.spec.template"];
            let template = templates
                .into_iter()
                .find(|path| skiff_resources::value::has(&object, path));
            match template {
                Some(path) => Scenario::new(sample_size)
                    .grow(object)
                    .skip_pairs_within(&format!("{kind}.{path}")),
                // Only a RuntimeClass gives a pod its overhead.
                None if kind == "Pod" => Scenario::new(10 * sample_size)
                    .grow(object)
                    .skip("Pod.spec.overhead"),
                None => Scenario::new(sample_size).grow(object),
            }
        })
    }

    /// Returns the text of the files within a folder that have `growth` in their path.
    fn drivers(path: &Path) -> String {
        if path.is_dir() {
            let entries = std::fs::read_dir(path).unwrap();
            return entries.map(|entry| drivers(&entry.unwrap().path())).collect();
        }
        if path.ends_with("growth.rs") || path.parent().is_some_and(|folder| folder.ends_with("growth")) {
            return std::fs::read_to_string(path).unwrap();
        }
        String::new()
    }

    #[test]
    fn every_kind_that_a_tenant_can_write_has_its_drivers() {
        let kinds = tenant_kinds();
        let names: BTreeSet<&str> = kinds.iter().map(|row| &*row.kind).collect();
        assert_eq!(names, READERS.iter().map(|(kind, _)| *kind).collect());
        let samples = samples();
        for kind in kinds {
            let has_sample = samples
                .iter()
                .any(|sample| row(sample).is(&kind.group, &kind.plural));
            assert!(has_sample, "the growth test has no sample of {}", kind.kind);
        }
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for (kind, folders) in READERS {
            for folder in *folders {
                let text = drivers(&top.join(folder).join("src"));
                assert!(
                    text.contains(&format!("sample(\"{kind}\")")),
                    "{folder} has no driver for {kind}"
                );
            }
        }
    }

    /// Runs the steps of a create, an update and the patches that need no server, each as a stage.
    fn write(objects: &Objects, meter: &mut Meter) {
        let sent = &objects.sent()[0];
        let resource = row(sent);
        let strategy = &resource.strategy;
        let ty = resource.schema.ty().unwrap();
        let writer = |manager| Writer {
            manager,
            subresource: "",
            api_version: sent["apiVersion"].as_str().unwrap(),
            time: "2026-01-01T00:00:00Z",
            ignored: &[],
        };
        let json = sent.to_string();
        let (mut old, _) = meter
            .measure("decode", || skiff_schema::decode(json.as_bytes(), Some(ty)))
            .unwrap();
        meter.measure("track a create", || {
            skiff_schema::track(None, &mut old, ty, &writer("first"))
        });
        let mut applied = sent.clone();
        applied["metadata"]
            .as_object_mut()
            .unwrap()
            .remove("managedFields");
        applied["metadata"]["labels"]["changed"] = "true".into();
        let apply = || skiff_schema::apply(Some(&old), &applied, ty, &writer("second"), true);
        if let Err(error) = meter.measure("apply", apply) {
            meter.refuse(&error.to_string());
            return;
        }
        let patch = || skiff_schema::strategic_merge_patch(&old, &applied, ty);
        let mut new = meter.measure("patch", patch).unwrap();
        meter.measure("track an update", || {
            skiff_schema::track(Some(&old), &mut new, ty, &writer("third"))
        });
        for object in [&mut old, &mut new] {
            strategy.to_storage(object);
            meter.measure("default", || strategy.default(object));
            strategy.prepare_create(object);
        }
        meter.measure("validate", || strategy.validate(&old));
        meter.measure("warn", || strategy.warnings(&old));
        meter.measure("update", || {
            resource.keep_former_defaults(&mut new, &old);
            strategy.prepare_update(Part::Main, &mut new, &old);
            resource.validate_update(Part::Main, &new, &old)
        });
        meter.measure("print", || strategy.cells(&new, 0));
    }

    #[test]
    fn each_step_of_a_write_costs_what_the_size_of_the_object_suggests() {
        scenarios(3).for_each(|scenario| scenario.check(write));
    }

    /// Starts a server whose namespace `tenant` has the objects that admission plugins consult.
    async fn start() -> anyhow::Result<Cluster> {
        let cluster = Cluster::start().await?;
        let admin = cluster.admin()?;
        let labels = json!({"pod-security.kubernetes.io/warn": "restricted"});
        let namespace = json!({"metadata": {"name": "tenant", "labels": labels}});
        eventually("the namespace exists", async || {
            Ok(admin.post("/api/v1/namespaces", &namespace).await?.code == 201)
        })
        .await?;
        let limits = json!({"limits": [{"type": "Container", "default": {"cpu": "1m"}}]});
        for (plural, object) in [
            ("serviceaccounts", json!({"metadata": {"name": "default"}})),
            (
                "limitranges",
                json!({"metadata": {"name": "shared"}, "spec": limits}),
            ),
        ] {
            let answer = admin
                .post(&format!("/api/v1/namespaces/tenant/{plural}"), &object)
                .await?;
            anyhow::ensure!(
                matches!(answer.code, 201 | 409),
                "create {plural}: {}",
                answer.code
            );
        }
        Ok(cluster)
    }

    #[test]
    fn admission_costs_what_the_size_of_the_object_suggests() {
        // The server's own tasks run on the runtime's thread, where they are not counted.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let cluster = runtime.block_on(start()).unwrap();
        let registry = cluster.server.registry();
        let context = RequestContext {
            user: Arc::new(User::authenticated("tenant", &["system:masters"])),
            dry_run: true,
            ..RequestContext::default()
        };
        for scenario in scenarios(3) {
            scenario.check(|objects, meter| {
                let object = objects.sent()[0].clone();
                let create = registry.create(&context, row(&object), "tenant", object);
                if let Err(status) = meter.measure("create", || runtime.block_on(create)) {
                    meter.refuse(&status.message);
                }
            });
        }
        runtime.block_on(cluster.stop());
    }
}
