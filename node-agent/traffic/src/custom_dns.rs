//! Applies the ConfigMap `kube-system/coredns-custom` to the cluster DNS, and in a kind cluster also the
//! Corefile in `kube-system/coredns`.
//!
//! The last valid version is kept on disk, for an agent that starts while the ConfigMap is broken or the API
//! is down.

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, runtime::watcher};
use parking_lot::Mutex;
use skiff_netns_proxy::dns::{
    Dns,
    custom::{self, Cluster, Custom},
};
use skiff_node_client::retry;
use skiff_pod_network::PodNetwork;
use skiff_protocol::names::{
    custom_dns::{CONFIG_MAP, NAMESPACE},
    system_pod::COREFILE_MAP,
};
use skiff_support::AtomicFile;
use skiff_tasks::offload::in_place;
use tracing::{info, warn};

use crate::{
    context::Context,
    events::{Finder, Problem},
    mirror::Mirror,
};

type Parse = fn(&BTreeMap<String, String>, &Cluster) -> Result<(Custom, Vec<custom::Error>), custom::Error>;

/// Applies the saved configuration, and follows the ConfigMaps in the background.
pub(crate) fn start(context: &Context, network: &Arc<PodNetwork>, dns: Arc<Dns>) {
    let config = &context.config;
    let mut changes = network.range_changes();
    let loader = |name, parse| Loader {
        name,
        parse,
        valid: None,
        file: config.data_dir.join(format!("{name}.json")),
        cluster: Cluster {
            domain: config.cluster_domain.clone(),
            dns: config.cluster_dns.into(),
            ranges: network.cluster_networks(),
            sources: network.node_address().all().collect(),
        },
    };
    let mut loaders = vec![loader(CONFIG_MAP, custom::parse as Parse)];
    if config.has_corefile {
        loaders.push(loader(COREFILE_MAP, custom::parse_corefile));
    }
    in_place(|| {
        loaders.iter_mut().for_each(Loader::restore);
        apply(&loaders, &dns);
    });
    let names = Vec::from_iter(loaders.iter().map(|loader| loader.name));
    let loaders = Arc::new(Mutex::new(loaders));
    context.tasks.spawn({
        let loaders = Arc::clone(&loaders);
        let dns = Arc::clone(&dns);
        let network = Arc::downgrade(network);
        // A server in an added range is asked through the pod network.
        async move {
            while changes.changed().await.is_ok()
                && let Some(network) = network.upgrade()
            {
                let mut loaders = loaders.lock();
                for loader in loaders.iter_mut() {
                    loader.cluster.ranges = network.cluster_networks();
                }
                in_place(|| apply(&loaders, &dns));
            }
        }
    });
    for (index, name) in names.into_iter().enumerate() {
        let api = Api::namespaced(context.node.client.clone(), NAMESPACE);
        let loaders = Arc::clone(&loaders);
        let dns = Arc::clone(&dns);
        let problems = context.problems.clone();
        context.tasks.spawn(follow(api, name, move |map| {
            let mut loaders = loaders.lock();
            let exists = map.metadata.uid.is_some();
            let (is_valid, problem) = in_place(|| loaders[index].load(map));
            if is_valid {
                in_place(|| apply(&loaders, &dns));
            }
            if let Some(problem) = &problem {
                warn!(problem = problem.message, "the DNS configuration has faults");
            } else if exists {
                info!("applied the DNS configuration");
            }
            problems.set::<ConfigMap>(name, Finder::Shared("skiff-dns"), problem);
        }));
    }
}

/// Puts the last valid versions into force. The rules of an earlier ConfigMap take precedence.
fn apply(loaders: &[Loader], dns: &Dns) {
    if let Some(custom) = loaders.iter().filter_map(Loader::current).reduce(Custom::over) {
        dns.set_custom(custom);
    }
}

/// Passes on each version of a ConfigMap, and an empty one if there is none.
#[tracing::instrument(name = "custom DNS", skip_all, fields(config_map = name))]
async fn follow(api: Api<ConfigMap>, name: &'static str, apply: impl Fn(ConfigMap)) {
    let selector = format!("metadata.name={name}");
    let mut mirror = Mirror::new(
        retry::watch(api, watcher::Config::default().fields(&selector)),
        Some,
    );
    loop {
        mirror.changed().await;
        apply(mirror.store.objects.values().next().cloned().unwrap_or_default());
    }
}

struct Loader {
    /// The name of the ConfigMap.
    name: &'static str,
    parse: Parse,
    /// The saved ConfigMap, in the data directory.
    file: PathBuf,
    cluster: Cluster,
    /// The data of the last valid version.
    valid: Option<BTreeMap<String, String>>,
}

impl Loader {
    /// Reads the saved configuration. An unreadable one counts as absent, because the API has the original.
    fn restore(&mut self) {
        if let Ok(text) = fs::read(&self.file)
            && let Ok(map) = serde_json::from_slice::<ConfigMap>(&text)
        {
            self.valid = map.data;
        }
    }

    fn current(&self) -> Option<Custom> {
        Some((self.parse)(self.valid.as_ref()?, &self.cluster).ok()?.0)
    }

    /// Keeps and saves the configuration if it is valid, and returns whether it is. All its faults are
    /// reported as one problem.
    fn load(&mut self, map: ConfigMap) -> (bool, Option<Problem>) {
        let name = self.name;
        let uid = map.metadata.uid.unwrap_or_default();
        let data = map.data.unwrap_or_default();
        let problem =
            |reason: &'static str, message: String| Problem::new(NAMESPACE, name, &uid, reason, message);
        let refuse = |why: String| {
            Some(problem(
                "InvalidDNSConfig",
                format!("The last valid version stays in use: {why}"),
            ))
        };
        // `kubectl create configmap --from-file` puts UTF-16 and Latin-1 files in `binaryData`.
        if let Some((key, _)) = map.binary_data.iter().flatten().next() {
            return (false, refuse(format!("{key} is in binaryData; save it as UTF-8")));
        }
        let ignored = match (self.parse)(&data, &self.cluster) {
            Ok((_, ignored)) => ignored,
            Err(error) => return (false, refuse(error.to_string())),
        };
        self.valid = Some(data.clone());
        if let Err(error) = self.save(data) {
            warn!(%error, path = ?self.file, "failed to save the custom DNS configuration");
        }
        let ignored: Vec<String> = ignored.iter().map(ToString::to_string).collect();
        let message = (!ignored.is_empty()).then(|| format!("Ignored: {}", ignored.join("; ")));
        (true, message.map(|message| problem("IgnoredDNSConfig", message)))
    }

    fn save(&self, data: BTreeMap<String, String>) -> io::Result<()> {
        if data.is_empty() {
            return skiff_support::absence::if_present(fs::remove_file(&self.file)).map(drop);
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
            name: CONFIG_MAP,
            parse: custom::parse,
            valid: None,
            file: dir.path().join("saved.json"),
            cluster: Cluster {
                domain: "cluster.local".into(),
                dns: [10, 96, 0, 10].into(),
                ranges: Vec::new(),
                sources: Vec::new(),
            },
        };
        let load = |loader: &mut Loader, map: Value| {
            let (is_valid, problem) = loader.load(serde_json::from_value(map).unwrap());
            (is_valid, problem.map(|problem| problem.reason))
        };
        fs::write(&loader.file, "{\"da").unwrap();
        loader.restore();
        assert!(loader.current().is_none());
        assert_eq!(
            load(&mut loader, json!({"data": {"a.override": "log"}})),
            (true, Some("IgnoredDNSConfig"))
        );
        for bad in [
            json!({"data": {"a.override": "}"}}),
            json!({"binaryData": {"a.override": "//4="}}),
        ] {
            assert_eq!(load(&mut loader, bad), (false, Some("InvalidDNSConfig")));
            loader.valid = None;
            loader.restore();
            assert!(loader.current().is_some());
        }
        assert_eq!(load(&mut loader, json!({})), (true, None));
        assert!(!loader.file.exists());
    }
}
