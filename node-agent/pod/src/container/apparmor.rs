//! Selects the AppArmor profile of a container.

use std::io;

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};
use kube::ResourceExt as _;
use parking_lot::Mutex;
use skiff_protocol::messages::StartFailure;
use skiff_runtime::apparmor::{self, DEFAULT_NAME};

use crate::context::Context;

const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
/// The package's profile for skiff itself. Naming it would get around Pod Security, which forbids only
/// `Unconfined`.
const OWN_PROFILE: &str = "skiff";

/// The reason that the profile which a container asks for cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "AppArmor is not enabled on the host; use a node that has it, or remove the profile from the pod"
    )]
    NotEnabled,
    #[error(
        "{}; `skiff check` there prints the command that loads it",
        StartFailure::DefaultProfileNotLoaded
    )]
    DefaultNotLoaded,
    #[error(
        "AppArmor profile {0:?} is not loaded on this node; load it there with `sudo apparmor_parser -r FILE`"
    )]
    NotLoaded(String),
    #[error(
        "AppArmor profile {OWN_PROFILE:?} is skiff's own and confines nothing; ask for type Unconfined instead"
    )]
    Own,
    #[error("cannot enter AppArmor profile {name:?}")]
    Enter { name: String, source: io::Error },
}

/// The profile that a container asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request<'a> {
    Unset,
    RuntimeDefault,
    Unconfined,
    Localhost(&'a str),
}

impl<'a> Request<'a> {
    /// Reads the container's field, then its annotation, then the pod's field, as the kubelet does. As in
    /// containerd, a privileged container gets only a `Localhost` profile.
    pub fn for_container(pod: &'a Pod, container: &'a Container) -> Self {
        let security = container.security_context.as_ref();
        let own = security.and_then(|security| security.app_armor_profile.as_ref());
        let annotation = pod.annotations().get(&format!("{ANNOTATION}{}", container.name));
        let inherited = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.security_context.as_ref()?.app_armor_profile.as_ref());
        let request = own
            .map(Self::from_field)
            .or_else(|| Self::from_annotation(annotation?.as_str()))
            .or_else(|| inherited.map(Self::from_field))
            .unwrap_or(Self::Unset);
        let is_privileged = security.is_some_and(|security| security.privileged == Some(true));
        match request {
            Self::Unset | Self::RuntimeDefault if is_privileged => Self::Unconfined,
            _ => request,
        }
    }

    /// Returns whether the container asks for a profile, without which it must not run.
    pub fn is_profile(self) -> bool {
        matches!(self, Self::RuntimeDefault | Self::Localhost(_))
    }

    fn from_field(profile: &'a AppArmorProfile) -> Self {
        match profile.type_.as_str() {
            "Unconfined" => Self::Unconfined,
            "Localhost" => Self::Localhost(profile.localhost_profile.as_deref().unwrap_or_default()),
            _ => Self::RuntimeDefault,
        }
    }

    fn from_annotation(value: &'a str) -> Option<Self> {
        match value {
            "unconfined" => Some(Self::Unconfined),
            "runtime/default" => Some(Self::RuntimeDefault),
            _ => value.strip_prefix("localhost/").map(Self::Localhost),
        }
    }
}

/// Returns the name of the profile to apply. Blocks.
pub(super) fn profile<'a>(
    context: &Context,
    pod: &'a Pod,
    container: &'a Container,
) -> Result<Option<&'a str>, Error> {
    let has_default = || has_default(context.config.rootless);
    select(
        Request::for_container(pod, container),
        apparmor::is_enabled(),
        has_default,
    )
}

fn select(
    request: Request<'_>,
    is_enabled: bool,
    has_default: impl Fn() -> bool,
) -> Result<Option<&str>, Error> {
    match request {
        // Admission has not seen an ephemeral container.
        _ if request.is_profile() && !is_enabled => Err(Error::NotEnabled),
        Request::Localhost(name) => localhost(name).map(Some),
        Request::Unset | Request::RuntimeDefault if is_enabled && has_default() => Ok(Some(DEFAULT_NAME)),
        Request::RuntimeDefault => Err(Error::DefaultNotLoaded),
        Request::Unset | Request::Unconfined => Ok(None),
    }
}

fn localhost(name: &str) -> Result<&str, Error> {
    // containerd also takes the annotation's form in the field.
    let name = name.strip_prefix("localhost/").unwrap_or(name);
    if name == OWN_PROFILE {
        return Err(Error::Own);
    }
    match apparmor::check(name) {
        Ok(()) => Ok(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::NotLoaded(name.to_owned())),
        Err(source) => Err(Error::Enter {
            name: name.to_owned(),
            source,
        }),
    }
}

/// Returns whether the default profile is loaded. Root loads it for its first container, which replaces an
/// older version's, and whenever it is missing.
fn has_default(rootless: bool) -> bool {
    // This lock is held during a load, so that containers that start together run one parser.
    static IS_FIRST: Mutex<bool> = Mutex::new(true);

    let is_loaded = || apparmor::check(DEFAULT_NAME).is_ok();
    if rootless {
        return is_loaded();
    }
    let mut guard = IS_FIRST.lock();
    let is_first = std::mem::take(&mut *guard);
    if !is_first && is_loaded() {
        return true;
    }
    if let Err(error) = apparmor::load_default()
        && is_first
    {
        tracing::warn!(%error, "cannot load the default AppArmor profile of containers");
    }
    is_loaded()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn assert_request(own: &Value, annotation: &str, inherited: &Value, expected: Request<'_>) {
        let pod = json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": annotation}},
            "spec": {"securityContext": inherited, "containers": [{"name": "a", "securityContext": own}]}});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let container = &pod.spec.as_ref().unwrap().containers[0];
        assert_eq!(Request::for_container(&pod, container), expected);
    }

    #[test]
    fn the_container_overrides_the_annotation_which_overrides_the_pod() {
        let none = json!({});
        let local = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}});
        let default = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
        assert_request(&none, "", &none, Request::Unset);
        assert_request(&none, "", &local, Request::Localhost("x"));
        assert_request(&none, "unconfined", &local, Request::Unconfined);
        assert_request(&default, "unconfined", &local, Request::RuntimeDefault);
    }

    #[test]
    fn a_privileged_container_gets_only_a_localhost_profile() {
        let privileged = json!({"privileged": true});
        let none = json!({});
        assert_request(&privileged, "", &none, Request::Unconfined);
        assert_request(&privileged, "runtime/default", &none, Request::Unconfined);
        assert_request(&privileged, "localhost/x", &none, Request::Localhost("x"));
    }

    #[test]
    fn a_container_that_asks_for_the_default_profile_never_runs_without_it() {
        let asked = Request::RuntimeDefault;
        assert!(matches!(select(asked, true, || true), Ok(Some(DEFAULT_NAME))));
        assert!(matches!(
            select(asked, true, || false),
            Err(Error::DefaultNotLoaded)
        ));
        assert!(matches!(select(asked, false, || false), Err(Error::NotEnabled)));
        for is_enabled in [true, false] {
            assert!(matches!(select(Request::Unset, is_enabled, || false), Ok(None)));
        }
    }

    #[test]
    fn a_missing_localhost_profile_is_an_error() {
        for name in ["skiff-test-missing", "localhost/unconfined", ""] {
            assert!(localhost(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn skiffs_own_profile_is_refused() {
        for name in ["skiff", "localhost/skiff"] {
            assert!(matches!(localhost(name), Err(Error::Own)));
        }
    }
}
