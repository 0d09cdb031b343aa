//! The list of all controllers.

use std::sync::Arc;

use futures::{FutureExt as _, future::BoxFuture};
use k8s_openapi::api::{apps::v1::ReplicaSet, core::v1::ReplicationController};

use crate::{
    Config,
    access::{accounttoken, aggregation, certificate, policystatus, resourcequota, rootca, serviceaccount},
    lifecycle::{crd, eviction, expiry, flowschema, garbage, migration, namespace, node, podgc, systempod},
    machinery::{Client, Controller, Metrics, Worker, supervise},
    network::{endpointslice, gateway, ingress, ipaddress, loadbalancer, servicecidr, sleep},
    scheduler, simulated_node,
    storage::{attach, localvolume, placement, snapshot, volume},
    workloads::{
        autoscaler, cronjob, daemonset, deployment, disruption, job, jobttl, replicaset, statefulset,
    },
};

/// A choice of controllers. Each scope includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The controllers whose work kube-apiserver and etcd do themselves.
    ApiServer,
    /// The garbage collector, the namespace controller, and the controllers of the finalizers that admission
    /// adds.
    Deletion,
    /// The controllers and the scheduler of a cluster.
    Cluster,
    /// A simulated node, on which pods become ready without running.
    Simulation,
}

/// Controllers that have registered their listeners and not started yet.
pub struct ControllerList<'a> {
    client: &'a dyn Fn(&'static str) -> Client,
    metrics: Metrics,
    /// One future per controller.
    pub controllers: Vec<BoxFuture<'static, ()>>,
}

impl ControllerList<'_> {
    /// Adds a controller: its name in logs and metrics, the name of its ServiceAccount and bootstrap role,
    /// and its constructor.
    fn add<C: Controller>(
        &mut self,
        name: &'static str,
        identity: &'static str,
        new: impl FnOnce(Client) -> C,
    ) {
        let controller = new((self.client)(identity));
        self.controllers
            .push(supervise(controller, Worker::new(name, &self.metrics)).boxed());
    }
}

/// Constructs the controllers of the scope. Call it before the caches are fed, so that no listener misses an
/// object.
#[rustfmt::skip]
pub fn register<'a>(client: &'a dyn Fn(&'static str) -> Client, config: &Config, graph: &Arc<garbage::Graph>) -> ControllerList<'a> {
    let mut list = ControllerList { client, metrics: config.metrics.clone(), controllers: Vec::new() };
    list.add("crd-naming", "crd-controller", crd::naming::Controller::new);
    list.add("crd-cleanup", "crd-controller", crd::cleanup::controller);
    list.add("ipaddress", "service-cidrs-controller", ipaddress::Controller::new);
    list.add("expiry", "generic-garbage-collector", expiry::Controller::new);
    list.add("flowschema", "flowschema-controller", flowschema::controller);
    if config.scope == Scope::ApiServer {
        return list;
    }
    list.add("garbage", "generic-garbage-collector", |client| garbage::Controller::new(client, graph.clone()));
    list.add("namespace", "namespace-controller", |client| namespace::controller(client, graph));
    list.add("pvc-protection", "pvc-protection-controller", volume::claimprotection::Controller::new);
    list.add("vac-protection", "volumeattributesclass-protection-controller", volume::attributesprotection::Controller::new);
    list.add("pv-protection", "pv-protection-controller", volume::volumeprotection::Controller::new);
    if config.scope == Scope::Deletion {
        return list;
    }
    list.add("deployment", "deployment-controller", deployment::controller);
    list.add("replicaset", "replicaset-controller", replicaset::controller::<ReplicaSet>);
    list.add("cronjob", "cronjob-controller", cronjob::Controller::new);
    list.add("daemonset", "daemon-set-controller", daemonset::Controller::new);
    list.add("job", "job-controller", job::Controller::new);
    list.add("ttl-after-finished", "ttl-after-finished-controller", jobttl::controller);
    list.add("local-volume", "local-volume-provisioner", localvolume::Controller::new);
    list.add("volume-placement", "volume-placement-controller", |client| placement::Controller::new(client, config.metrics.clone()));
    list.add("volume-snapshot", "volume-snapshot-controller", snapshot::Controller::new);
    list.add("resourcequota", "resourcequota-controller", |client| resourcequota::Controller::new(client, graph));
    list.add("statefulset", "statefulset-controller", statefulset::controller);
    list.add("replicationcontroller", "replication-controller", replicaset::controller::<ReplicationController>);
    list.add("persistentvolume-binder", "persistent-volume-binder", volume::binder::Controller::new);
    list.add("attachdetach", "attachdetach-controller", attach::Controller::new);
    list.add("ephemeral-volume", "ephemeral-volume-controller", volume::ephemeral::Controller::new);
    list.add("endpointslice", "endpointslice-controller", endpointslice::Controller::new);
    list.add("endpoints", "endpoint-controller", endpointslice::mirror::Controller::new);
    list.add("endpointslicemirroring", "endpointslicemirroring-controller", endpointslice::manual::controller);
    list.add("servicecidr", "service-cidrs-controller", |client| servicecidr::controller(client, &config.pod_cidr, config.load_balancer_pool.as_ref()));
    list.add("sleep", "sleep-controller", sleep::Controller::new);
    list.add("storage-version-migration", "storage-version-migrator-controller", migration::controller);
    list.add("policy-status", "validatingadmissionpolicy-status-controller", policystatus::controller);
    list.add("serviceaccount", "service-account-controller", serviceaccount::controller);
    list.add("accounttoken", "service-account-controller", |client| accounttoken::Controller::new(client, config.root_ca.clone()));
    list.add("rootca", "root-ca-cert-publisher", |client| rootca::Controller::new(client, config.root_ca.clone()));
    list.add("csrsigning", "certificate-controller", |client| certificate::signing::controller(client, config.certificate_authority.clone()));
    list.add("csrcleaner", "certificate-controller", certificate::cleaner::controller);
    list.add("podcertificaterequest-cleaner", "podcertificaterequestcleaner", certificate::pod_cleaner::controller);
    list.add("node", "node-controller", |client| node::Controller::new(client, config));
    list.add("eviction", "node-controller", eviction::Controller::new);
    list.add("disruption", "disruption-controller", disruption::controller);
    list.add("stale-disruption", "disruption-controller", disruption::stale::Controller::new);
    list.add("gateway", "gateway-controller", |client| gateway::Controller::new(client, config));
    list.add("loadbalancer", "service-controller", |client| loadbalancer::Controller::new(client, config));
    list.add("ingress-status", "ingress-status-controller", ingress::Controller::new);
    list.add("podgc", "pod-garbage-collector", podgc::Controller::new);
    list.add("aggregation", "clusterrole-aggregation-controller", aggregation::Controller::new);
    if config.has_autoscaler {
        list.add("horizontalpodautoscaler", "horizontal-pod-autoscaler", autoscaler::Controller::new);
    }
    list.add("scheduler", "kube-scheduler", scheduler::Scheduler::new);
    list.add("foreign-pods", "kube-scheduler", scheduler::foreign::Controller::new);
    if let Some(servers) = &config.system_pods {
        list.add("system-pods", "system-pod-controller", |client| systempod::Controller::new(client, servers.clone(), config.load_balancer_pool.as_ref()));
    }
    if config.scope == Scope::Simulation {
        list.add("simulated-node", "simulated-node", simulated_node::Controller::new);
    }
    list
}
