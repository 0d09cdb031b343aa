//! Tests that a remedy fits its fault, and names the values that are known.

use serde_json::{Value, json};

use crate::tests::{ago, diagnose_namespace};

fn pod(spec: Value, status: Value) -> Value {
    let metadata = json!({"name": "p", "namespace": "n", "uid": "u", "labels": {"app": "shop"}});
    json!({"metadata": metadata, "spec": spec, "status": status})
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "n", "uid": name}, "spec": spec})
}

/// Returns the first problem's title and remedy.
async fn first(answers: Value) -> (String, String) {
    let lines = diagnose_namespace("n", answers).await;
    let remedy = lines.iter().find_map(|line| line.strip_prefix("  Try: "));
    (lines[0].clone(), remedy.unwrap_or_default().to_owned())
}

#[tokio::test]
async fn a_container_that_cannot_be_created_gets_the_remedy_of_its_message() {
    for (message, expected) in [
        (
            "container has runAsNonRoot and image will run as root (pod: \"p\")",
            "Set securityContext.runAsUser of container c to a UID other than 0",
        ),
        (
            "container has runAsNonRoot and image has non-numeric user (app), cannot verify user is non-root",
            "to the UID of the image's user",
        ),
        (
            "container's runAsUser breaks non-root policy",
            "Change runAsUser of container c from 0",
        ),
        (
            "secret \"login\" not found",
            "`kubectl create secret generic login -n n ",
        ),
        (
            "configmap \"map\" not found",
            "`kubectl create configmap map -n n ",
        ),
        (
            "couldn't find key url in ConfigMap n/map",
            "Add the key url to ConfigMap n/map,",
        ),
        ("something else", "that the message names"),
    ] {
        let waiting = json!({"reason": "CreateContainerConfigError", "message": message});
        let status = json!({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]});
        let (_, remedy) = first(json!({"pods": [pod(json!({}), status)]})).await;
        assert!(remedy.contains(expected), "{remedy}");
    }
}

#[tokio::test]
async fn a_remedy_for_an_image_names_the_one_that_is_missing_and_keeps_a_private_one_private() {
    let spec = json!({"containers": [{"name": "c", "image": "app-server"}], "volumes": [{"image": {"reference": "app"}}]});
    for (reason, message, expected) in [
        (
            "ErrImagePull",
            "pull r.test/app-server: not found",
            "tag of app-server,",
        ),
        (
            "ImagePullBackOff",
            "Back-off pulling image \"app-server\": ErrImagePull: pull r.test/app: not found",
            "tag of app,",
        ),
        ("ErrImageNeverPull", "image \"app-server\"", "of container c"),
        ("ErrImageNeverPull", "image \"app\"", "the volume's pullPolicy"),
        (
            "ErrImageNeverPull",
            "image \"app\" is not present; this node's copy was pulled with a Secret or a login, so add one",
            "Add a Secret with the login for app",
        ),
    ] {
        let waiting = json!({"reason": reason, "message": message});
        let status = json!({"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]});
        let (_, remedy) = first(json!({"pods": [pod(spec.clone(), status)]})).await;
        assert!(remedy.contains(expected), "{remedy}");
    }
}

#[tokio::test]
async fn a_pod_that_cannot_get_its_own_users_is_not_told_to_wait() {
    let event = json!({"metadata": {"namespace": "n"}, "reason": "FailedCreatePodSandBox", "lastTimestamp": ago(1),
        "message": skiff_protocol::messages::StartFailure::UserNamespaceNeedsRoot.to_string(), "involvedObject": {"uid": "u"}});
    let pending = pod(json!({"nodeName": "a"}), json!({"phase": "Pending"}));
    let (_, remedy) = first(json!({"pods": [pending], "events": [event]})).await;
    assert!(remedy.starts_with("Remove hostUsers"), "{remedy}");
}

#[tokio::test]
async fn a_waiting_init_container_is_traced_to_its_service_and_not_to_an_old_warning() {
    let status = json!({"phase": "Pending", "initContainerStatuses": [{"name": "wait", "state": {"running": {"startedAt": ago(90)}}}]});
    let old = json!({"metadata": {"namespace": "n"}, "reason": "FailedScheduling", "message": "no node", "lastTimestamp": ago(99), "involvedObject": {"uid": "u"}});
    for (script, expected) in [
        ("until nslookup cache; do sleep 1; done", "Create Service cache"),
        (
            "until check db:5432; do sleep 1; done",
            "`skiff why service/db -n n`",
        ),
        ("tail -f /log", "`restartPolicy: Always`"),
    ] {
        let spec = json!({"initContainers": [{"name": "wait", "command": ["sh", "-c", script]}]});
        let services = [service("db", json!({"selector": {"app": "db"}}))];
        let (title, remedy) =
            first(json!({"pods": [pod(spec, status.clone())], "services": services, "events": [old]})).await;
        assert_eq!(title, "Pod p in n: Init:0/1");
        assert!(remedy.contains(expected), "{remedy}");
    }
}

#[tokio::test]
async fn a_remedy_names_the_port_on_which_the_pod_listens() {
    let pod = pod(
        json!({}),
        json!({"conditions": [{"type": "Ready", "status": "True"}]}),
    );
    let slice = json!({"metadata": {"namespace": "n", "labels": {"kubernetes.io/service-name": "web"}},
        "endpoints": [{"targetRef": {"name": "p"}}], "ports": [{"port": 3000, "protocol": "TCP"}]});
    for (sockets, expected) in [
        (
            json!(["0.0.0.0:8080", "[::]:8080", "127.0.0.1:9"]),
            "Set targetPort to 8080 in Service web.",
        ),
        (
            json!(["[::]:81", "[::]:80"]),
            "Set targetPort to one of 80, 81 in Service web.",
        ),
        (
            json!(["127.0.0.1:3000", "[::]:80"]),
            "Make the server listen on 0.0.0.0:3000.",
        ),
    ] {
        // The path of a node's listeners ends in the namespace.
        let answers = json!({"pods": [pod], "services": [service("web", json!({}))], "endpointslices": [slice], "n": {"u": sockets}});
        assert_eq!(first(answers).await.1, expected);
    }
}

#[tokio::test]
async fn a_selector_is_corrected_only_to_labels_that_resemble_it() {
    let pod = pod(
        json!({}),
        json!({"conditions": [{"type": "Ready", "status": "True"}]}),
    );
    for (label, is_corrected) in [("shpo", true), ("shop-web", true), ("database", false)] {
        let services = [service("web", json!({"selector": {"app": label}}))];
        let (_, remedy) = first(json!({"pods": [pod], "services": services})).await;
        assert_eq!(
            remedy.ends_with("set its selector to app=shop."),
            is_corrected,
            "{remedy}"
        );
    }
}

#[tokio::test]
async fn a_crash_names_the_limit_the_log_and_the_folder_that_the_node_withholds() {
    let crashed = |reason: &str| {
        let spec = json!({"containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]});
        pod(
            spec,
            json!({"containerStatuses": [{"name": "c", "state": {"terminated": {"reason": reason, "exitCode": 1}}}]}),
        )
    };
    assert!(
        first(json!({"pods": [crashed("OOMKilled")]}))
            .await
            .1
            .contains("above 64Mi")
    );
    assert!(
        first(json!({"pods": [crashed("Error")]}))
            .await
            .1
            .contains("`kubectl logs p -n n -c c`")
    );

    let event = json!({"metadata": {"namespace": "n"}, "reason": "HostPathNotWritable", "message": "Run `chown me /data`", "involvedObject": {"uid": "u"}});
    let text = diagnose_namespace("n", json!({"pods": [crashed("Error")], "events": [event]}))
        .await
        .join("\n");
    assert!(
        text.contains("Also: HostPathNotWritable: Run `chown me /data`."),
        "{text}"
    );
    assert!(
        text.contains("Try: First do what the warning HostPathNotWritable says."),
        "{text}"
    );
}
