use serde_json::{Value, json};

use super::*;

fn standard(level: Level) -> Standard {
    Standard { level, minor: None }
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
            json!({"containers": [{"name": "b", "livenessProbe": {"httpGet": {"host": "example.com"}}},
                {"name": "a", "lifecycle": {"preStop": {"tcpSocket": {"host": "127.0.0.1"}}}}]}),
            "probe or lifecycle host (containers \"a\", \"b\" use probe or lifecycle hosts \"127.0.0.1\", \
             \"example.com\")",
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
fn a_standard_has_the_rules_of_its_version() {
    use Level::{Baseline, Restricted};

    let with = |context: Value| json!({"spec": {"containers": [container("a", context)]}});
    let changed = |mut pod: Value, path: &str, value: Value| {
        crate::value::set(&mut pod, path, value);
        pod
    };
    let own_users = |context| changed(with(context), "spec.hostUsers", json!(false));
    let sysctl = |name: &str| json!({"spec": {"securityContext": {"sysctls": [{"name": name}]}}});
    let unconfined = with(json!({"seccompProfile": {"type": "Unconfined"}}));
    let unmasked = own_users(json!({"procMount": "Unmasked"}));
    let probed = json!({"spec": {"containers": [{"startupProbe": {"httpGet": {"host": "::1"}}}]}});
    let annotated =
        json!({"metadata": {"annotations": {"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}}});
    let windows = json!({"spec": {"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true},
        "containers": [{"name": "a"}]}});
    let is_refused = |level, minor, pod: &Value| Standard { level, minor }.violations(pod).is_some();

    let forbidden_since = [
        (Restricted, 8, with(json!({"allowPrivilegeEscalation": true}))),
        (Baseline, 19, unconfined.clone()),
        (Restricted, 19, unconfined),
        (Restricted, 22, with(json!({"capabilities": {"add": ["CHOWN"]}}))),
        (Restricted, 23, with(json!({"runAsUser": 0}))),
        (Baseline, 34, probed),
    ];
    let allowed_since = [
        (Baseline, 19, annotated),
        (Restricted, 25, windows),
        (Baseline, 27, sysctl("net.ipv4.ip_local_reserved_ports")),
        (Baseline, 29, sysctl("net.ipv4.tcp_fin_timeout")),
        (
            Baseline,
            31,
            with(json!({"seLinuxOptions": {"type": "container_engine_t"}})),
        ),
        (Baseline, 32, sysctl("net.ipv4.tcp_rmem")),
        (Baseline, 35, unmasked.clone()),
        (
            Restricted,
            35,
            own_users(json!({"runAsUser": 0, "runAsNonRoot": false})),
        ),
        (Baseline, 37, sysctl("net.ipv4.tcp_notsent_lowat")),
    ];
    for (now, changes) in [(true, &forbidden_since[..]), (false, &allowed_since[..])] {
        for (level, first, pod) in changes {
            let refusals = [Some(first - 1), Some(*first), None].map(|minor| is_refused(*level, minor, pod));
            assert_eq!(refusals, [!now, now, now], "{level} {pod}");
        }
    }
    let privileged_capability = with(json!({"capabilities": {"drop": ["ALL"], "add": ["SYS_ADMIN"]}}));
    let image = changed(
        with(json!({})),
        "spec.volumes",
        json!([{"image": {"reference": "a"}}]),
    );
    for minor in (0..40).map(Some) {
        assert!(is_refused(Restricted, minor, &unmasked));
        assert!(is_refused(Restricted, minor, &privileged_capability));
        assert!(!is_refused(Restricted, minor, &image));
    }
}

#[test]
fn labels_name_levels_and_versions() {
    let labelled = |labels: Value| Policy::from_namespace(&json!({"metadata": {"labels": labels}}));
    let (policy, errors) = Policy::from_namespace(&json!({"metadata": {}}));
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
