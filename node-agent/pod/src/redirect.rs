//! Decides whether a rootless `hostNetwork` pod gets sockets of the pod network for cluster addresses.

use k8s_openapi::api::core::v1::Pod;
use skiff_pod_spec::pod;
use skiff_runtime::supervisor::{self, Redirect};
use skiff_tasks::offload::blocking;

use crate::{
    container::{seccomp, spec::Filter},
    context::Context,
};

/// The annotation whose value `"false"` leaves the pod's system calls alone.
const ANNOTATION: &str = "skiff.dev/cluster-access";

/// Returns the settings for the supervisor; `None` if the pod has routes to the cluster. Blocks.
pub(crate) fn settings(context: &Context, pod: &Pod) -> Option<Redirect> {
    let (namespace, routes) = context.traffic.stand_in_files(pod)?;
    let annotation = pod
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(ANNOTATION));
    let obstacle = match annotation {
        Some(value) if value != "true" => Some(format!("the annotation {ANNOTATION} is not \"true\"")),
        _ => has_listener(context, pod)
            .then(|| "its seccomp profile has a listener, and a process can have only one".into()),
    };
    Some(Redirect {
        namespace,
        routes,
        obstacle,
    })
}

fn has_listener(context: &Context, pod: &Pod) -> bool {
    let pod_security = pod::security_context(pod);
    pod::containers(pod).into_iter().any(|(_, container)| {
        let own = container.security_context.unwrap_or_default();
        let is_default_on = false;
let filter = seccomp::filter(&context.config.dirs.data, is_default_on, &pod_security, &own);
        matches!(filter, Ok(Filter::Profile(profile)) if profile["listenerPath"].as_str().is_some_and(|path| !path.is_empty()))
    })
}

/// Returns why a running sandbox that needs redirection has none.
pub(crate) async fn obstacle(context: &Context, pod: &Pod) -> Option<String> {
    context.traffic.stand_in_files(pod)?;
    let dir = context.config.dirs.pod(pod).run;
    match blocking(move || supervisor::redirect(&dir)).await {
        Ok(Some(redirect)) => redirect.obstacle,
        Ok(None) => Some("an earlier release started it, so it must be recreated".into()),
        Err(error) => Some(error.to_string()),
    }
}
