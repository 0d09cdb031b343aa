//! A namespace of a test.

use std::{fmt::Debug, net::SocketAddr, path::PathBuf, process::Command, sync::Mutex};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::{
    NamespaceResourceScope,
    api::{
        apps::v1::Deployment,
        core::v1::{Namespace as NamespaceObject, Pod, Service, ServiceAccount},
    },
};
use kube::{
    Api, Resource,
    api::{DeleteParams, ListParams, ObjectMeta, PostParams},
    runtime::wait::await_condition,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use skiff_objects::{PodFacts as _, ServiceFacts as _};

use crate::{
    Background, Cluster, Output, Words, cluster::finished, command, create::create, deadline, exec::exec,
    is_ready,
};

/// A namespace of a test on a cluster that may have others; deleted when dropped.
#[derive(Debug)]
pub struct Namespace<'c> {
    cluster: &'c Cluster,
    name: String,
    kubectl: PathBuf,
}

impl<'c> Namespace<'c> {
    pub(crate) fn create(cluster: &'c Cluster, name: String) -> Result<Self> {
        let namespace = Self {
            cluster,
            kubectl: cluster.kubectl_path().to_owned(),
            name,
        };
        let all: Api<NamespaceObject> = Api::all(cluster.client());
        let metadata = ObjectMeta {
            name: Some(namespace.name.clone()),
            ..Default::default()
        };
        let object = NamespaceObject {
            metadata,
            ..Default::default()
        };
        cluster
            .block_on(all.create(&PostParams::default(), &object))
            .context("create the namespace")?;
        namespace.wait::<ServiceAccount>("default", "to exist", |account| account.is_some())?;
        Ok(namespace)
    }

    /// Makes this namespace use another kubectl binary.
    pub fn with_kubectl(&mut self, program: PathBuf) {
        self.kubectl = program;
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster it is in.
    pub fn cluster(&self) -> &'c Cluster {
        self.cluster
    }

    /// Runs kubectl in this namespace.
    pub fn kubectl(&self, words: impl Words) -> Output {
        finished(crate::run(&mut self.kubectl_command(words)))
    }

    /// As [`Self::kubectl`], with standard input.
    pub fn kubectl_with_input(&self, words: impl Words, input: impl AsRef<[u8]>) -> Output {
        finished(crate::run_with_input(
            &mut self.kubectl_command(words),
            input.as_ref(),
        ))
    }

    /// Runs a command in a container, by default the pod's first, through the API client. Returns its
    /// standard output.
    ///
    /// # Errors
    /// With all its output, unless the command exits with 0.
    pub fn exec(&self, pod: &str, container: Option<&str>, words: &[&str]) -> Result<String> {
        let pods = Api::namespaced(self.cluster.client_that_asks_once()?, &self.name);
        let ended =
            async { tokio::time::timeout(command::timeout(), exec(pods, pod, container, words)).await? };
        self.cluster
            .block_on(ended)
            .with_context(|| format!("run {words:?} in {pod}"))
    }

    /// Runs a `kubectl exec` whose command makes its container exit, which may kill the command first.
    pub fn end_container(&self, exec: &str) -> Result<()> {
        const KILLED: i32 = 137;
        let output = self.kubectl(exec);
        ensure!(matches!(output.code, 0 | KILLED), "{output}");
        Ok(())
    }

    /// [`Self::kubectl`] as a command that is not started yet.
    pub fn kubectl_command(&self, words: impl Words) -> Command {
        let mut command = self
            .cluster
            .command_of_kubectl(&self.kubectl, ["--namespace", &self.name]);
        command.args(words.words());
        command
    }

    /// Starts kubectl in this namespace, in the background.
    pub fn kubectl_in_background(&self, words: impl Words) -> Result<Background> {
        Background::start(&mut self.kubectl_command(words))
    }

    /// Applies objects, and returns what `kubectl apply` prints. The API client creates the new ones. From
    /// the first one that it cannot create, kubectl takes over, so updates and error messages are kubectl's
    /// own.
    pub fn apply(&self, objects: &[Value]) -> Result<String> {
        let client = self.cluster.client();
        let mut printed = String::new();
        for (index, object) in objects.iter().enumerate() {
            let created = self.cluster.block_on(async {
                tokio::time::timeout(deadline(), create(&client, &self.name, object)).await
            });
            match created {
                Ok(Ok(line)) => printed.push_str(&line),
                _ => return Ok(printed + &self.apply_with_kubectl(&objects[index..])?),
            }
        }
        Ok(printed)
    }

    fn apply_with_kubectl(&self, objects: &[Value]) -> Result<String> {
        let list = serde_json::json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.kubectl_with_input("apply -f -", list.to_string()).succeeds()
    }

    /// A kube-rs handle of a kind in this namespace.
    pub fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope>,
        K::DynamicType: Default,
    {
        Api::namespaced(self.cluster.client(), &self.name)
    }

    /// Fetches an object.
    pub fn get<K>(&self, name: &str) -> Result<K>
    where
        K: Resource<Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
        K::DynamicType: Default,
    {
        Ok(self.cluster.block_on(self.api::<K>().get(name))?)
    }

    /// Watches an object until `condition` holds (`None`: it does not exist), and returns that version.
    ///
    /// # Errors
    /// With the object's last version, if the condition does not hold within the [`deadline`].
    pub fn wait<K>(&self, name: &str, what: &str, condition: impl Fn(Option<&K>) -> bool) -> Result<Option<K>>
    where
        K: Resource<Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned
            + Send
            + 'static,
        K::DynamicType: Default,
    {
        let last: Mutex<Option<K>> = Mutex::new(None);
        let is_met = |object: Option<&K>| {
            if let Ok(mut last) = last.lock() {
                *last = object.cloned();
            }
            condition(object)
        };
        let waited = self.cluster.block_on(async {
            tokio::time::timeout(deadline(), await_condition(self.api::<K>(), name, is_met)).await
        });
        match waited {
            Ok(object) => Ok(object?),
            Err(_) => {
                let last = serde_json::to_string(&last.into_inner().ok().flatten())?;
                let events = self.kubectl("get events --sort-by=.lastTimestamp");
                bail!("waited in vain for {name} {what}; it is {last}\n{events}")
            }
        }
    }

    /// Waits for a pod, which must exist by then.
    pub fn wait_pod(&self, name: &str, what: &str, condition: impl Fn(&Pod) -> bool) -> Result<Pod> {
        let pod = self.wait::<Pod>(name, what, |pod| pod.is_some_and(&condition))?;
        pod.context("the pod")
    }

    /// Waits until a pod is ready.
    pub fn wait_ready(&self, name: &str) -> Result<Pod> {
        self.wait_pod(name, "to be ready", is_ready)
    }

    /// Waits until a pod has terminated, and returns its logs.
    ///
    /// # Errors
    /// Fails on timeout, or if the pod failed.
    pub fn wait_succeeded(&self, name: &str) -> Result<String> {
        let ended = |pod: &Pod| pod.has_ended();
        let pod = self.wait_pod(name, "to end", ended)?;
        let logs = self.kubectl(["logs", name]).succeeds()?;
        if pod.phase() == "Failed" {
            bail!("{name} failed: {}\n{logs}", serde_json::to_string(&pod.status)?);
        }
        Ok(logs)
    }

    /// Waits until an object is gone.
    pub fn wait_gone<K>(&self, name: &str) -> Result<()>
    where
        K: Resource<Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned
            + Send
            + 'static,
        K::DynamicType: Default,
    {
        self.wait::<K>(name, "to be gone", |object| object.is_none())
            .map(|_| ())
    }

    /// Waits until a deployment has as many available replicas of its newest template as it wants, and no
    /// others.
    pub fn wait_rolled_out(&self, name: &str) -> Result<Deployment> {
        let is_complete = |deployment: Option<&Deployment>| {
            let Some(deployment) = deployment else {
                return false;
            };
            let wanted = deployment.spec.replicas;
            deployment.status.as_ref().is_some_and(|status| {
                status.observed_generation == deployment.metadata.generation
                    && status.updated_replicas.unwrap_or(0) == wanted.unwrap_or(1)
                    && status.available_replicas.unwrap_or(0) == wanted.unwrap_or(1)
                    && status.replicas.unwrap_or(0) == wanted.unwrap_or(1)
            })
        };
        self.wait(name, "to be rolled out", is_complete)?
            .context("the deployment")
    }

    /// Address and first port of a service inside the cluster.
    pub fn cluster_address(&self, service: &str) -> Result<SocketAddr> {
        let service: Service = self.get(service)?;
        let address = service.cluster_ip().parse().context("cluster IP")?;
        let spec = service.spec.context("spec")?;
        let port = spec.ports.context("ports")?.first().context("a port")?.port;
        Ok(SocketAddr::new(address, u16::try_from(port)?))
    }

    /// First node port of a service, on loopback.
    pub fn node_address(&self, service: &str) -> Result<SocketAddr> {
        let service: Service = self.get(service)?;
        let port = service
            .spec
            .context("spec")?
            .ports
            .context("ports")?
            .first()
            .context("a port")?
            .node_port;
        Ok(SocketAddr::from((
            [127, 0, 0, 1],
            u16::try_from(port.context("a node port")?)?,
        )))
    }

    /// Names of the pods with this label selector, sorted.
    pub fn pods(&self, selector: &str) -> Result<Vec<String>> {
        let selected = ListParams::default().labels(selector);
        let pods = self.cluster.block_on(self.api::<Pod>().list(&selected))?;
        let mut names: Vec<String> = pods.into_iter().filter_map(|pod| pod.metadata.name).collect();
        names.sort();
        Ok(names)
    }
}

impl Drop for Namespace<'_> {
    fn drop(&mut self) {
        let all: Api<NamespaceObject> = Api::all(self.cluster.client());
        // The cluster may be stopped or gone already, and then takes the namespace with it.
        let _ = self.cluster.block_on(async {
            let at_once = DeleteParams::default();
            tokio::time::timeout(
                std::time::Duration::from_secs(2),
                all.delete(&self.name, &at_once),
            )
            .await
            .map(drop)
        });
    }
}
