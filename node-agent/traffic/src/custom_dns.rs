//! Applies the ConfigMap `kube-system/coredns-custom` to the cluster DNS.
//!
//! The last valid version is kept on disk, for an agent that starts while the ConfigMap is broken or the API
//! is down.

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Api,
    runtime::watcher::{self, Event},
};
use parking_lot::Mutex;
use skiff_netns_proxy::dns::{
    Dns,
    custom::{self, Cluster, Custom},
};
use skiff_node_client::retry;
use skiff_pod_network::PodNetwork;
use skiff_protocol::names::custom_dns::{CONFIG_MAP, NAMESPACE};
use skiff_support::AtomicFile;
use skiff_tasks::offload::in_place;
use tracing::warn;

use crate::{
    context::Context,
    earlier_releases,
    events::{Finder, Problem},
};

/// The saved ConfigMap, in the data directory.
const FILE: &str = "coredns-custom.json";

/// Applies the saved configuration, and follows the ConfigMap in the background.
pub(crate) fn start(context: &Context, network: &Arc<PodNetwork>, dns: Arc<Dns>) {
    let config = &context.config;
    let client = &context.node.client;
    let mut changes = network.range_changes();
    let mut loader = Loader {
        valid: None,
        file: config.data_dir.join(FILE),
        cluster: Cluster {
            domain: config.cluster_domain.clone(),
            dns: config.cluster_dns.into(),
            ranges: network.cluster_networks(),
            sources: network.node_address().all().collect(),
        },
    };
    if let Some(custom) = in_place(|| loader.restore()) {
        dns.set_custom(custom);
    }
    let loader = Arc::new(Mutex::new(loader));
    context.tasks.spawn({
        let loader = Arc::clone(&loader);
        let dns = Arc::clone(&dns);
        let network = Arc::downgrade(network);
        // A server in an added range is asked through the pod network.
        async move {
            while changes.changed().await.is_ok()
                && let Some(network) = network.upgrade()
            {
                let mut loader = loader.lock();
                loader.cluster.ranges = network.cluster_networks();
                if let Some(custom) = in_place(|| loader.current()) {
                    dns.set_custom(custom);
                }
            }
        }
    });
    let problems = context.problems.clone();
    context
        .tasks
        .spawn(follow(Api::namespaced(client.clone(), NAMESPACE), move |map| {
            let mut loader = loader.lock();
            let (custom, problem) = in_place(|| loader.load(map));
            if let Some(custom) = custom {
                dns.set_custom(custom);
            }
            problems.set::<ConfigMap>(CONFIG_MAP, Finder::Shared("skiff-dns"), problem);
        }));
}

/// Passes on each version of the ConfigMap, and an empty one if there is none.
pub(crate) async fn follow(api: Api<ConfigMap>, apply: impl Fn(ConfigMap)) {
    earlier_releases::wait_for_custom_dns(&api).await;
    let selector = format!("metadata.name={CONFIG_MAP}");
    let mut changes = retry::watch(api, watcher::Config::default().fields(&selector));
    let mut listed: Option<ConfigMap> = None;
    while let Some(event) = changes.next().await {
        match event {
            Event::Init => listed = None,
            Event::InitApply(map) => listed = Some(map),
            Event::InitDone => apply(listed.take().unwrap_or_default()),
            Event::Apply(map) => apply(map),
            Event::Delete(_) => apply(ConfigMap::default()),
        }
    }
}

struct Loader {
    file: PathBuf,
    cluster: Cluster,
    /// The data of the last valid version.
    valid: Option<BTreeMap<String, String>>,
}

impl Loader {
    /// Reads the saved configuration. An unreadable one counts as absent, because the API has the original.
    fn restore(&mut self) -> Option<Custom> {
        let map: ConfigMap = serde_json::from_slice(&fs::read(&self.file).ok()?).ok()?;
        self.valid = map.data;
        self.current()
    }

    fn current(&self) -> Option<Custom> {
        Some(custom::parse(self.valid.as_ref()?, &self.cluster).ok()?.0)
    }

    /// Returns and saves the configuration if it is valid. All its faults are reported as one problem.
    fn load(&mut self, map: ConfigMap) -> (Option<Custom>, Option<Problem>) {
        let uid = map.metadata.uid.unwrap_or_default();
        let data = map.data.unwrap_or_default();
        let problem = |reason: &'static str, message: String| {
            Problem::new(NAMESPACE, CONFIG_MAP, &uid, reason, message)
        };
        let refuse = |why: String| {
            Some(problem(
                "InvalidDNSConfig",
                format!("The last valid version stays in use: {why}"),
            ))
        };
        // `kubectl create configmap --from-file` puts UTF-16 and Latin-1 files in `binaryData`.
        if let Some((key, _)) = map.binary_data.iter().flatten().next() {
            return (None, refuse(format!("{key} is in binaryData; save it as UTF-8")));
        }
        let (custom, ignored) = match custom::parse(&data, &self.cluster) {
            Ok(parsed) => parsed,
            Err(error) => return (None, refuse(error.to_string())),
        };
        self.valid = Some(data.clone());
        if let Err(error) = self.save(data) {
            warn!(%error, path = ?self.file, "failed to save the custom DNS configuration");
        }
        let ignored: Vec<String> = ignored.iter().map(ToString::to_string).collect();
        let message = (!ignored.is_empty()).then(|| format!("Ignored: {}", ignored.join("; ")));
        (
            Some(custom),
            message.map(|message| problem("IgnoredDNSConfig", message)),
        )
    }

    fn save(&self, data: BTreeMap<String, String>) -> io::Result<()> {
        if data.is_empty() {
            return match fs::remove_file(&self.file) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            };
        }
        let map = ConfigMap {
            data: Some(data),
            ..ConfigMap::default()
        };
        AtomicFile::new(&self.file)
            .private()
            .write(serde_json::to_vec(&map)?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_valid_version_replaces_the_saved_one() {
        let dir = tempfile::tempdir().unwrap();
        let mut loader = Loader {
            valid: None,
            file: dir.path().join(FILE),
            cluster: Cluster {
                domain: "cluster.local".into(),
                dns: [10, 96, 0, 10].into(),
                ranges: Vec::new(),
                sources: Vec::new(),
            },
        };
        let load = |loader: &mut Loader, map: Value| {
            let (custom, problem) = loader.load(serde_json::from_value(map).unwrap());
            (custom.is_some(), problem.map(|problem| problem.reason))
        };
        fs::write(&loader.file, "{\"da").unwrap();
        assert!(loader.restore().is_none());
        assert_eq!(
            load(&mut loader, json!({"data": {"a.override": "log"}})),
            (true, Some("IgnoredDNSConfig"))
        );
        for bad in [
            json!({"data": {"a.override": "}"}}),
            json!({"binaryData": {"a.override": "//4="}}),
        ] {
            assert_eq!(load(&mut loader, bad), (false, Some("InvalidDNSConfig")));
            assert!(loader.restore().is_some());
        }
        assert_eq!(load(&mut loader, json!({})), (true, None));
        assert!(!loader.file.exists());
    }
}
