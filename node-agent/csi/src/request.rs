//! One CSI volume of one pod, and the parameters of calls that follow from it. No I/O.
//!
//! `spec` is the spec of the CSIDriver, or null if there is none.

use std::{path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use k8s_openapi::{
    api::core::v1::{CSIPersistentVolumeSource, CSIVolumeSource, PersistentVolumeSpec, Pod, SecretReference},
    apimachinery::pkg::apis::meta::v1::Time,
};
use serde_json::{Value, json};
use skiff_formats::json;
use skiff_pod_spec::pod;

use crate::{
    driver::Driver,
    error::Error,
    layout::digest,
    messages::{AccessMode, Capability, Enumerated, Map, MountVolume, Usage, VolumeCapability},
    record::Target,
};

/// A ServiceAccount token, as drivers get it.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Token {
    /// The bearer token.
    pub token: String,
    /// The time at which the token expires.
    pub expiration_timestamp: Time,
}

/// The services that CSI volumes share with other kinds of volume.
pub trait Hooks: Send + Sync {
    /// Returns a token that is bound to the pod. An empty `audience` is the API server's.
    fn token<'a>(&'a self, audience: &'a str, seconds: Option<i64>) -> BoxFuture<'a, Result<Token, Error>>;

    /// Gives the files at `path` to the pod's `fsGroup`, if it has one.
    fn apply_fs_group(&self, path: PathBuf) -> BoxFuture<'_, ()>;

    /// Receives the usage that the driver has reported for the volume.
    fn measured(&self, bytes: Usage, inodes: Usage);
}

/// One CSI volume of one pod.
pub struct Request {
    pub(crate) pod: Arc<Pod>,
    pub(crate) target: Target,
    pub(crate) source: CSIPersistentVolumeSource,
    /// The name of the claim; `None` for an inline volume.
    pub(crate) claim: Option<String>,
    pub(crate) read_only: bool,
    pub(crate) hooks: Box<dyn Hooks>,
    access_modes: Vec<String>,
    mount_options: Vec<String>,
}

impl Request {
    /// Describes the pod's inline volume `name`.
    pub fn inline(pod: Arc<Pod>, name: &str, source: &CSIVolumeSource, hooks: Box<dyn Hooks>) -> Self {
        let secret = source
            .node_publish_secret_ref
            .as_ref()
            .map(|secret| SecretReference {
                name: Some(secret.name.clone()),
                namespace: Some(pod::namespace(&pod).to_owned()),
            });
        Self {
            target: Target {
                pod: pod::uid(&pod).to_owned(),
                name: name.to_owned(),
                is_block: false,
            },
            source: CSIPersistentVolumeSource {
                driver: source.driver.clone(),
                volume_handle: format!("csi-{}", digest(&[pod::uid(&pod), name])),
                fs_type: source.fs_type.clone(),
                volume_attributes: source.volume_attributes.clone(),
                node_publish_secret_ref: secret,
                ..Default::default()
            },
            claim: None,
            read_only: source.read_only == Some(true),
            access_modes: vec!["ReadWriteOnce".into()],
            mount_options: Vec::new(),
            pod,
            hooks,
        }
    }

    /// Describes the PersistentVolume `name`, which the pod uses through `claim`.
    ///
    /// # Errors
    /// Fails if an inline volume of the pod has the same name, because the two would share a publish path.
    pub fn persistent(
        pod: Arc<Pod>,
        claim: String,
        name: String,
        volume: PersistentVolumeSpec,
        hooks: Box<dyn Hooks>,
    ) -> Result<Self, Error> {
        let volumes = || pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        if volumes().any(|volume| volume.csi.is_some() && volume.name == name) {
            return Err(Error::NameClash(name));
        }
        // All uses of the claim in one pod share a publication.
        let uses = volumes().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let uses = uses.filter(|source| source.claim_name == claim);
        let source = volume.csi.unwrap_or_default();
        let read_only =
            source.read_only == Some(true) || uses.map(|source| source.read_only).min() == Some(Some(true));
        let is_block = volume.volume_mode.as_deref() == Some("Block");
        Ok(Self {
            target: Target {
                pod: pod::uid(&pod).to_owned(),
                name,
                is_block,
            },
            source,
            claim: Some(claim),
            access_modes: volume.access_modes.unwrap_or_default(),
            mount_options: volume.mount_options.unwrap_or_default(),
            read_only,
            pod,
            hooks,
        })
    }

    fn lifecycle(&self) -> &'static str {
        if self.claim.is_some() {
            "Persistent"
        } else {
            "Ephemeral"
        }
    }

    /// Checks that the driver accepts this kind of volume. Inline volumes need its consent, because tenants
    /// write their attributes.
    pub(crate) fn check_lifecycle(&self, spec: &Value) -> Result<(), Error> {
        let mode = self.lifecycle();
        let modes = json::list(spec, "volumeLifecycleModes");
        if modes.iter().any(|listed| listed == mode) || (modes.is_empty() && self.claim.is_some()) {
            return Ok(());
        }
        Err(Error::Lifecycle {
            driver: self.source.driver.clone(),
            mode,
        })
    }

    pub(crate) fn needs_attachment(&self, spec: &Value) -> bool {
        self.claim.is_some() && spec["attachRequired"] != false
    }

    /// Returns the name of the VolumeAttachment.
    pub(crate) fn attachment(&self, node: &str) -> String {
        format!(
            "csi-{}",
            digest(&[&self.source.volume_handle, &self.source.driver, node])
        )
    }

    pub(crate) fn claim_path(&self) -> Option<String> {
        let namespace = pod::namespace(&self.pod);
        let name = self.claim.as_ref()?;
        Some(format!(
            "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}"
        ))
    }

    pub(crate) fn has_mode(&self, mode: &str) -> bool {
        self.access_modes.iter().any(|listed| listed == mode)
    }

    pub(crate) fn capability(&self, driver: &Driver) -> VolumeCapability {
        // Only the first mode counts, as with a kubelet.
        let mode = match self.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => AccessMode::MultiNodeReaderOnly,
            Some("ReadWriteMany") => AccessMode::MultiNodeMultiWriter,
            _ if !driver.has(Capability::SingleNodeMultiWriter) => AccessMode::SingleNodeWriter,
            Some("ReadWriteOncePod") => AccessMode::SingleNodeSingleWriter,
            _ => AccessMode::SingleNodeMultiWriter,
        };
        let group = match &self.pod.spec {
            Some(spec) if driver.has(Capability::MountGroup) => spec
                .security_context
                .as_ref()
                .and_then(|context| context.fs_group),
            _ => None,
        };
        VolumeCapability {
            block: self.target.is_block.then_some(()),
            mount: (!self.target.is_block).then(|| MountVolume {
                fs_type: self.source.fs_type.clone().unwrap_or_default(),
                mount_flags: self.mount_options.clone(),
                volume_mount_group: group.map(|gid| gid.to_string()).unwrap_or_default(),
            }),
            access_mode: Some(Enumerated { value: mode as i32 }),
        }
    }

    /// Returns whether the node applies `fsGroup` to the files.
    pub(crate) fn takes_fs_group(&self, driver: &Driver, spec: &Value) -> bool {
        match spec["fsGroupPolicy"].as_str() {
            _ if self.read_only || self.target.is_block || driver.has(Capability::MountGroup) => false,
            Some("None") => false,
            Some("File") => true,
            _ => {
                self.source.fs_type.as_ref().is_some_and(|name| !name.is_empty())
                    && (self.has_mode("ReadWriteOnce") || self.has_mode("ReadWriteOncePod"))
            }
        }
    }

    /// Returns the volume context for publishing. The pod's identity replaces attributes of the same names.
    pub(crate) fn volume_context(&self, spec: &Value) -> Map {
        let mut context = self.source.volume_attributes.clone().unwrap_or_default();
        if spec["podInfoOnMount"] == true {
            let account = self
                .pod
                .spec
                .as_ref()
                .and_then(|spec| spec.service_account_name.as_deref());
            for (key, value) in [
                ("pod.name", pod::name(&self.pod)),
                ("pod.namespace", pod::namespace(&self.pod)),
                ("pod.uid", pod::uid(&self.pod)),
                ("serviceAccount.name", account.unwrap_or_default()),
                ("ephemeral", &self.claim.is_none().to_string()),
            ] {
                context.insert(format!("csi.storage.k8s.io/{key}"), value.to_owned());
            }
        }
        context
    }

    /// Returns the content of `vol_data.json`.
    pub(crate) fn vol_data(&self, node: &str) -> Value {
        json!({
            "specVolID": self.target.name, "volumeHandle": self.source.volume_handle, "driverName": self.source.driver,
            "nodeName": node, "attachmentID": self.attachment(node), "volumeLifecycleMode": self.lifecycle(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    struct NoHooks;

    impl Hooks for NoHooks {
        fn token<'a>(&'a self, _: &'a str, _: Option<i64>) -> BoxFuture<'a, Result<Token, Error>> {
            Box::pin(async move { Err(Error::PodEnded) })
        }
        fn apply_fs_group(&self, _: PathBuf) -> BoxFuture<'_, ()> {
            Box::pin(async move {})
        }
        fn measured(&self, _: Usage, _: Usage) {}
    }

    fn pod(volumes: Value) -> Arc<Pod> {
        let spec = json!({"containers": [], "securityContext": {"fsGroup": 7}, "volumes": volumes});
        from_value(json!({"metadata": {"namespace": "own"}, "spec": spec})).unwrap()
    }

    fn persistent(volumes: Value, mode: &str, fs_type: &str) -> Result<Request, Error> {
        let spec = from_value(json!({"accessModes": [mode], "csi": {"fsType": fs_type}})).unwrap();
        Request::persistent(pod(volumes), "c".into(), "pv".into(), spec, Box::new(NoHooks))
    }

    fn driver(capabilities: &[i32]) -> Driver {
        Driver {
            client: skiff_plugins::Client::new(""),
            capabilities: capabilities.into(),
        }
    }

    #[test]
    fn access_modes_and_fs_group_depend_on_the_driver() {
        for (mode, fs_type, policy, capabilities, expected) in [
            ("ReadWriteOnce", "ext4", "", &[][..], (1, "", true)),
            ("ReadWriteOnce", "", "", &[5], (7, "", false)),
            ("ReadWriteOncePod", "ext4", "", &[5], (6, "", true)),
            ("ReadWriteOncePod", "ext4", "None", &[], (1, "", false)),
            ("ReadWriteMany", "ext4", "", &[5], (5, "", false)),
            ("ReadWriteMany", "", "File", &[], (5, "", true)),
            ("ReadOnlyMany", "", "File", &[6], (3, "7", false)),
        ] {
            let request = persistent(json!([]), mode, fs_type).unwrap();
            let driver = driver(capabilities);
            let sent = request.capability(&driver);
            let group = sent.mount.unwrap().volume_mount_group;
            let by_node = request.takes_fs_group(&driver, &json!({"fsGroupPolicy": policy}));
            assert_eq!((sent.access_mode.unwrap().value, &*group, by_node), expected);
        }
    }

    #[test]
    fn a_claim_is_published_read_only_if_all_its_uses_are() {
        let used = |flag| json!({"persistentVolumeClaim": {"claimName": "c", "readOnly": flag}});
        let cases = [json!([]), json!([used(true)]), json!([used(true), used(false)])];
        assert_eq!(
            cases.map(|volumes| persistent(volumes, "", "").unwrap().read_only),
            [false, true, false]
        );
        let spec = from_value(json!({"csi": {"readOnly": true}})).unwrap();
        let request = Request::persistent(
            pod(json!([used(false)])),
            "c".into(),
            "pv".into(),
            spec,
            Box::new(NoHooks),
        );
        assert!(request.unwrap().read_only);
    }

    #[test]
    fn an_inline_volume_needs_consent_and_can_pose_as_no_other() {
        let key = "csi.storage.k8s.io/pod.namespace";
        let source = from_value(json!({"volumeAttributes": {key: "other"}})).unwrap();
        let request = Request::inline(pod(json!([])), "v", &source, Box::new(NoHooks));
        let accepts = |modes| {
            request
                .check_lifecycle(&json!({"volumeLifecycleModes": modes}))
                .is_ok()
        };
        assert_eq!(
            [json!(null), json!(["Persistent"]), json!(["Ephemeral"])].map(accepts),
            [false, false, true]
        );
        assert_eq!(
            request.volume_context(&json!({"podInfoOnMount": true}))[key],
            "own"
        );
        let clash = persistent(json!([{"name": "pv", "csi": {}}]), "", "");
        assert!(matches!(clash, Err(Error::NameClash(_))));
    }
}
