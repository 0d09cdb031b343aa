use serde_json::{Value, json};

use super::*;

fn standard(level: Level) -> Standard {
    Standard {
        level,
        version: LATEST.into(),
    }
}

/// Returns a pod's violations of a level, without the level's name.
fn broken(level: Level, spec: Value) -> String {
    let told = standard(level).violations(&json!({"spec": spec}));
    let prefix = format!("PodSecurity \"{level}:latest\": ");
    told.map_or_else(String::new, |told| {
        told.strip_prefix(&prefix).expect("the level first").to_owned()
    })
}

/// Returns a container that meets `restricted`, with overrides in its security context.
fn container(name: &str, context: Value) -> Value {
    let mut container = json!({"name": name, "securityContext": {
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "runAsNonRoot": true,
        "seccompProfile": {"type": "RuntimeDefault"},
    }});
    for (field, value) in context.as_object().into_iter().flatten() {
        container["securityContext"][field] = value.clone();
    }
    container
}

#[test]
fn a_plain_pod_keeps_to_the_baseline_and_not_to_restricted() {
    let spec = json!({"containers": [{"name": "nginx"}]});
    assert_eq!(broken(Level::Privileged, spec.clone()), "");
    assert_eq!(broken(Level::Baseline, spec.clone()), "");
    assert_eq!(
        broken(Level::Restricted, spec),
        "allowPrivilegeEscalation != false (container \"nginx\" must set securityContext.allowPrivilegeEscalation=false), \
         unrestricted capabilities (container \"nginx\" must set securityContext.capabilities.drop=[\"ALL\"]), \
         runAsNonRoot != true (pod or container \"nginx\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or container \"nginx\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \
         \"Localhost\")"
    );
    assert_eq!(
        broken(
            Level::Restricted,
            json!({"containers": [container("a", json!({}))]})
        ),
        ""
    );
}

#[test]
fn the_baseline_has_no_way_out_of_a_container() {
    for (spec, told) in [
        (
            json!({"hostNetwork": true, "hostPID": true}),
            "host namespaces (hostNetwork=true, hostPID=true)",
        ),
        (
            json!({"volumes": [{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "emptyDir": {}}]}),
            "hostPath volumes (volume \"v\")",
        ),
        (
            json!({"containers": [{"name": "a", "ports": [{"hostPort": 80}, {"containerPort": 81}]}]}),
            "hostPort (container \"a\" uses hostPort 80)",
        ),
        (
            json!({"initContainers": [container("i", json!({"privileged": true}))],
                "ephemeralContainers": [container("e", json!({"privileged": true}))]}),
            "privileged (containers \"i\", \"e\" must not set securityContext.privileged=true)",
        ),
        (
            json!({"containers": [container("a", json!({"capabilities": {"add": ["CHOWN", "SYS_ADMIN", "NET_RAW"]}}))]}),
            "non-default capabilities (container \"a\" must not include \"NET_RAW\", \"SYS_ADMIN\" in \
             securityContext.capabilities.add)",
        ),
        (
            json!({"containers": [container("a", json!({"procMount": "Unmasked"}))]}),
            "procMount (container \"a\" must not set securityContext.procMount to \"Unmasked\")",
        ),
        (
            json!({"securityContext": {"seLinuxOptions": {"type": "spc_t", "user": "u"}}}),
            "seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
        ),
        (
            json!({"securityContext": {"seccompProfile": {"type": "Unconfined"}, "appArmorProfile": {"type": "Unconfined"}}}),
            "forbidden AppArmor profile (pod must not set AppArmor profile type to \"Unconfined\"), \
             seccompProfile (pod must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
        (
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax"}, {"name": "net.ipv4.tcp_syncookies"}],
                "windowsOptions": {"hostProcess": true}}}),
            "forbidden sysctls (kernel.msgmax), \
             hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)",
        ),
        (
            json!({"containers": [{"name": "a", "livenessProbe": {"httpGet": {"host": "169.254.169.254"}},
                "readinessProbe": {"tcpSocket": {"host": "127.0.0.1"}}}]}),
            "hostProbesOrHostLifecycle (container \"a\" uses hostProbeOrHostLifecycle \"169.254.169.254\")",
        ),
    ] {
        assert_eq!(broken(Level::Baseline, spec), told);
    }
    let annotated = json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}}});
    let told = standard(Level::Baseline).violations(&annotated).unwrap();
    assert!(
        told.contains("(annotation must not set AppArmor profile type to"),
        "{told}"
    );
}

#[test]
fn restricted_leaves_little() {
    for (spec, told) in [
        (
            json!({"volumes": [{"name": "v", "nfs": {}}, {"name": "w", "secret": {}}],
                "containers": [container("a", json!({"capabilities": {"drop": ["ALL"], "add": ["CHOWN", "NET_BIND_SERVICE"]}}))]}),
            "unrestricted capabilities (container \"a\" must not include \"CHOWN\" in securityContext.capabilities.add), \
             restricted volume types (volume \"v\" uses restricted volume type \"nfs\")",
        ),
        (
            json!({"securityContext": {"runAsNonRoot": true},
                "containers": [container("a", json!({"runAsNonRoot": false, "runAsUser": 0}))]}),
            "runAsNonRoot != true (container \"a\" must not set securityContext.runAsNonRoot=false), \
             runAsUser=0 (container \"a\" must not set runAsUser=0)",
        ),
        // Root in the pod's own user namespace is unprivileged on the node.
        (
            json!({"hostUsers": false, "containers": [container("a", json!({"runAsNonRoot": false, "runAsUser": 0}))]}),
            "",
        ),
        // The pod's setting applies to containers without their own.
        (
            json!({"securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "Localhost"}},
                "containers": [container("a", json!({"runAsNonRoot": null, "seccompProfile": null}))]}),
            "",
        ),
    ] {
        assert_eq!(broken(Level::Restricted, spec), told);
    }
}

#[test]
fn labels_name_levels_and_versions() {
    let labelled = |labels: Value| Policy::of(&json!({"metadata": {"labels": labels}}));
    let (policy, errors) = Policy::of(&json!({"metadata": {}}));
    assert_eq!((policy.enforce.level, errors), (Level::Privileged, vec![]));
    let (policy, errors) = labelled(json!({
        "pod-security.kubernetes.io/enforce": "baseline",
        "pod-security.kubernetes.io/enforce-version": "v1.30",
        "pod-security.kubernetes.io/warn": "restricted",
    }));
    assert_eq!(
        (policy.enforce.to_string(), policy.warn.to_string(), errors),
        ("baseline:v1.30".into(), "restricted:latest".into(), vec![])
    );
    let (policy, errors) = labelled(json!({
        "pod-security.kubernetes.io/enforce": "strict",
        "pod-security.kubernetes.io/warn": "strict",
        "pod-security.kubernetes.io/audit-version": "v1.030",
    }));
    assert_eq!(
        (policy.enforce.level, policy.warn.level),
        (Level::Restricted, Level::Privileged)
    );
    let told: Vec<String> = errors
        .iter()
        .map(|e| format!("{}: {}", e.field, e.message))
        .collect();
    assert_eq!(
        told,
        [
            "metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"strict\": must be one of privileged, \
             baseline, restricted",
            "metadata.labels[pod-security.kubernetes.io/warn]: Invalid value: \"strict\": must be one of privileged, \
             baseline, restricted",
            "metadata.labels[pod-security.kubernetes.io/audit-version]: Invalid value: \"v1.030\": must be \"latest\" or \
             \"v1.x\"",
        ]
    );
}

#[test]
fn pods_that_are_there_are_told_by_sorts() {
    let pods =
        ["c", "a", "b"].map(|name| json!({"metadata": {"name": name}, "spec": {"hostPID": name != "b"}}));
    assert_eq!(
        standard(Level::Baseline).violations_of_all("n", pods.iter()),
        [
            "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 1 other pod): host namespaces",
        ]
    );
}

#[test]
fn a_bundle_is_a_host_path() {
    let with_image = |image: &str| {
        let mut container = container("a", json!({}));
        container["image"] = json!(image);
        container
    };
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        let spec = json!({list: [with_image("bundle:///srv/app")]});
        assert_eq!(broken(Level::Privileged, spec.clone()), "");
        for level in [Level::Baseline, Level::Restricted] {
            assert_eq!(
                broken(level, spec.clone()),
                "hostPath images (container \"a\" must not use a bundle:// image)"
            );
        }
    }
    let volume = json!({"volumes": [{"name": "v", "image": {"reference": "bundle:///srv/app"}}]});
    assert_eq!(
        broken(Level::Baseline, volume),
        "hostPath images (volume \"v\" must not use a bundle:// image)"
    );
    for image in ["bundle", "bundle:latest", "bundle:5000/app"] {
        assert_eq!(
            broken(Level::Restricted, json!({"containers": [with_image(image)]})),
            ""
        );
    }
}
