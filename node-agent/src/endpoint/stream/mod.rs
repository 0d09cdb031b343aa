//! Logs, exec, attach and port-forward of this node's pods, for [`skiff_streaming`].

mod dial;
mod listeners;
mod session;
mod system;

use std::{collections::BTreeMap, io, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use skiff_node_client::NodeContext;
use skiff_pod::{
    Handle, PodState, Pods, exec,
    model::{self, Instance, State},
};
use skiff_pod_network::CarryUntil;
use skiff_pod_spec::pod;
use skiff_runtime::supervisor::Exec;
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use skiff_streaming::{
    Destination, Duplex, ExecRequest, LogFiles, LogFormat, Node, NodeError, Session, monitoring::UsageFormat,
};
use skiff_support::chain;
use skiff_tasks::offload::on_path;
use skiff_traffic::Traffic;
use skiff_volume::Volumes;
use tokio_util::{io::InspectReader, sync::CancellationToken};

use self::session::Control;
pub use self::system::SystemLogs;
use crate::{Config, descriptors, node::configz, stats};

/// The number of descriptors of an exec or an attachment: stdin, stdout and stderr.
const PER_SESSION: usize = 3;

/// The node's implementation of the streaming API.
pub(crate) struct Streams {
    node: Arc<NodeContext>,
    pods: Pods,
    traffic: Traffic,
    volumes: Volumes,
    usage: stats::Collector,
    configz: String,
    system_logs: Option<SystemLogs>,
}

impl Streams {
    pub fn new(
        node: Arc<NodeContext>,
        pods: Pods,
        traffic: Traffic,
        volumes: Volumes,
        config: &Config,
        kubelet_port: u16,
    ) -> Self {
        Self {
            usage: stats::Collector::new(config, pods.clone(), volumes.clone()),
            node,
            pods,
            traffic,
            volumes,
            configz: configz::render(config, kubelet_port),
            system_logs: config.system_logs.clone(),
        }
    }

    fn pod(&self, ns: &str, pod: &str) -> Result<Arc<PodState>, NodeError> {
        if let Some(system) = self.pods.find_system(ns, pod) {
            return Err(system::refusal(pod, &system));
        }
        self.pods
            .find(ns, pod)
            .ok_or_else(|| failed(404, format!("pod \"{pod}\" not found in namespace \"{ns}\"")))
    }

    /// Returns the pod, supervisor and attempt of a running container. `otherwise` gives the error message if
    /// it is not running.
    fn running(
        &self,
        ns: &str,
        pod: &str,
        container: &str,
        otherwise: impl FnOnce() -> String,
    ) -> Result<(Arc<PodState>, Arc<Handle>, u32), NodeError> {
        let shared = self.pod(ns, pod)?;
        let instance = find(&shared, pod, container)?;
        let handle = shared.supervisor();
        match (handle, instance.state.started_at()) {
            (Some(handle), Some(_)) => Ok((shared, handle, instance.attempt)),
            _ => Err(failed(500, otherwise())),
        }
    }
}

fn find(shared: &PodState, pod: &str, container: &str) -> Result<Instance, NodeError> {
    let object = shared.pod();
    if pod::container(&object, container).is_none() {
        return Err(failed(
            400,
            format!("container {container} is not valid for pod {pod}"),
        ));
    }
    Ok(shared.view().containers.remove(container).unwrap_or_default())
}

/// Counts the descriptors of one stream against the share of its pod's namespace.
fn admit(namespace: &str, count: usize) -> Result<Permit, NodeError> {
    let permit = DESCRIPTORS.take(Pool::Streams, Holder::namespace_of(namespace), count);
    permit.map_err(|error| {
        let message = format!("too many streams to pods of namespace \"{namespace}\": {error}");
        failed(503, message)
    })
}

fn failed(code: u16, message: String) -> NodeError {
    NodeError { code, message }
}

fn internal_error(error: io::Error) -> NodeError {
    failed(500, chain(&error))
}

impl Node for Streams {
    fn admit_log(&self, ns: &str) -> Result<Box<dyn Send>, NodeError> {
        // The second descriptor is for the next file at a rotation.
        Ok(Box::new(admit(ns, 2)?))
    }

    fn logs<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        previous: bool,
    ) -> BoxFuture<'a, Result<LogFiles, NodeError>> {
        Box::pin(async move {
            if let (Some(logs), Some(system)) = (&self.system_logs, self.pods.find_system(ns, pod)) {
                return logs.files(system, previous);
            }
            let shared = self.pod(ns, pod)?;
            let instance = find(&shared, pod, container)?;
            let object = shared.pod();
            let dirs = self.pods.config().dirs.pod(&object);
            let path = |attempt| dirs.log(container, attempt);
            let not_started = || {
                let waiting = match &instance.image {
                    model::Image::Failed { waiting, .. } => Some(waiting),
                    model::Image::Pulling { waiting, .. } => waiting.as_ref(),
                    _ => instance.waiting.as_ref(),
                };
                let reason = match waiting {
                    Some(waiting) if waiting.is_image_pull() => "trying and failing to pull image",
                    Some(waiting) => &waiting.reason,
                    None => skiff_pod::starting_reason(&object),
                };
                let text =
                    format!("container \"{container}\" in pod \"{pod}\" is waiting to start: {reason}");
                failed(400, text)
            };
            let mut file = path(instance.attempt);
            let old = instance.attempt.checked_sub(1).map(path);
            let current = file.clone();
            // A log that cannot be inspected is reported as missing.
            let check = move || (current.exists(), old.filter(|path| path.exists()));
            let (exists, old) = on_path(&dirs.logs, check).await;
            if previous {
                let old = old.ok_or_else(|| {
                    let text =
                        format!("previous terminated container \"{container}\" in pod \"{pod}\" not found");
                    failed(400, text)
                })?;
                return Ok(LogFiles {
                    path: old,
                    stopped: None,
                    format: LogFormat::Container,
                });
            }
            let running = instance.state.started_at().is_some();
            if !exists {
                // Between two instances, serve the log of the previous one.
                match old {
                    Some(old) if !running => file = old,
                    _ if running => {}
                    _ => return Err(not_started()),
                }
            } else if instance.state == State::Waiting {
                return Err(not_started());
            }
            Ok(LogFiles {
                path: file,
                stopped: running.then(|| shared.stopped(container.to_owned(), instance.attempt).boxed()),
                format: LogFormat::Container,
            })
        })
    }

    fn exec<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        request: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>> {
        Box::pin(async move {
            // kubectl shows the reason of a failed session, but not always that of a refused upgrade.
            if let Some(system) = self.pods.find_system(ns, pod) {
                return Ok(session::refused(system::refusal(pod, &system)));
            }
            let gone = || format!("container not found (\"{container}\")");
            let (shared, handle, attempt) = self.running(ns, pod, container, gone)?;
            let id = model::instance_id(container, attempt);
            let object = shared.pod();
            let dirs = self.pods.config().dirs.pod(&object);
            let process = exec::process(&dirs, &id, request.command.clone(), request.tty)
                .await
                .map_err(|error| failed(500, chain(&error)))?;
            let permit = admit(ns, PER_SESSION)?;
            let exec = Exec {
                container: id.clone(),
                process,
            };
            let (exec, streams, exit) = match handle.exec(exec).await {
                Ok(begun) => begun,
                // A command that cannot start is reported on the connection, in place of its exit status.
                Err(error) => {
                    let text = format!(
                        "Internal error occurred: error executing command in container: {}",
                        chain(&error)
                    );
                    return Ok(session::refused(failed(500, text)));
                }
            };
            let exit = exit.map(|exit| match exit {
                Ok(exit) => Ok(exit.code),
                Err(_) => Err(failed(500, "the container has exited".into())),
            });
            let control = Box::new(Control {
                handle: Arc::clone(&handle),
                id,
                exec: Some(exec),
                has_terminal: request.tty,
                exit: exit.boxed().shared(),
                _descriptors: permit,
            });
            if request.tty {
                return session::open(streams, &request, control).map_err(internal_error);
            }
            let output = |pipe| exec::Output::new(pipe, &handle, exec, ns);
            session::open_pipes(streams, &request, control, output).map_err(internal_error)
        })
    }

    fn attach<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        container: &'a str,
        request: ExecRequest,
    ) -> BoxFuture<'a, Result<Session, NodeError>> {
        Box::pin(async move {
            if let Some(system) = self.pods.find_system(ns, pod) {
                return Ok(session::refused(system::refusal(pod, &system)));
            }
            let gone = || format!("container {container} not found in pod {pod}_{ns}");
            let (shared, handle, attempt) = self.running(ns, pod, container, gone)?;
            let id = model::instance_id(container, attempt);
            let permit = admit(ns, PER_SESSION)?;
            let target = id.clone();
            let streams = handle
                .call(move |pod| pod.attach(&target))
                .await
                .map_err(internal_error)?;
            let specs = pod::containers(&shared.pod());
            let stdin_once = specs
                .iter()
                .any(|(_, spec)| spec.name == container && spec.stdin_once == Some(true));
            let detached = CancellationToken::new();
            let stopped = shared.stopped(container.to_owned(), attempt);
            // An attachment has no command that could fail: the pod's status reports the container's exit.
            let exit = detached.clone().run_until_cancelled_owned(stopped).map(|_| Ok(0));
            let control = Control {
                handle,
                id,
                exec: None,
                has_terminal: request.tty,
                exit: exit.boxed().shared(),
                _descriptors: permit,
            };
            let mut session = session::open(streams, &request, Box::new(control)).map_err(internal_error)?;
            // The container's input stays open, so it will not end by itself: the end of the client's input
            // detaches, as in containerd.
            if !stdin_once {
                session.stdin = session
                    .stdin
                    .map(|stdin| session::cancel_on_close(stdin, detached));
            }
            Ok(session)
        })
    }

    fn dial<'a>(
        &'a self,
        ns: &'a str,
        pod: &'a str,
        to: Destination,
        port: u16,
    ) -> BoxFuture<'a, Result<Box<dyn Duplex>, NodeError>> {
        Box::pin(async move {
            let shared = self.pod(ns, pod)?;
            let permit = admit(ns, 1)?;
            let activity = self.traffic.keep_pod_awake(ns, pod, port);
            let socket = dial::dial(&self.node, &self.traffic, &shared, to, port).await?;
            // The closure keeps both guards until the connection is dropped.
            let socket = InspectReader::new(socket, move |_| {
                let _guards = (&permit, &activity);
            });
            Ok(Box::new(socket) as Box<dyn Duplex>)
        })
    }

    fn packets<'a>(&'a self, from: &'a str, stream: Box<dyn Duplex>) -> BoxFuture<'a, Result<(), NodeError>> {
        Box::pin(async move {
            let network = self.traffic.network().await;
            network
                .carry(from, stream, CarryUntil::Closed)
                .await
                .map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => failed(404, format!("node \"{from}\" is not known here")),
                    _ => internal_error(error),
                })
        })
    }

    fn transfer(
        &self,
        from: skiff_streaming::transfer::Caller,
        stream: Box<dyn Duplex>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.node.transfers.serve(from, stream).await;
        })
    }

    fn pods(&self) -> BoxFuture<'_, Result<serde_json::Value, NodeError>> {
        Box::pin(async move {
            let items: Vec<_> = self
                .pods
                .list()
                .into_iter()
                .map(|pod| serde_json::json!(*pod))
                .collect();
            Ok(serde_json::json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items }))
        })
    }

    fn listeners<'a>(&'a self, ns: Option<&'a str>) -> BoxFuture<'a, Result<serde_json::Value, NodeError>> {
        Box::pin(async move {
            listeners::report(&self.pods, &self.traffic, ns)
                .await
                .map_err(internal_error)
        })
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async move {
            let mut metrics = self.traffic.metrics().await;
            metrics.gauge("skiff_pods", "Pods of this node", self.pods.list().len() as u64);
            let ended = self
                .pods
                .terminations()
                .into_iter()
                .map(|((kind, code, reason), count)| {
                    let labels = vec![
                        ("container_type", kind.to_owned()),
                        ("exit_code", code.to_string()),
                        ("reason", reason),
                    ];
                    (labels, count)
                });
            metrics.counters(
                "kubelet_terminated_containers_total",
                "Containers that have ended",
                ended,
            );
            metrics.append(descriptors::metrics());
            let skipped = skiff_formats::decode::Metric::counts().into_iter();
            metrics.counters(
                "skiff_undecodable_objects_total",
                skiff_formats::decode::Metric::HELP,
                skipped.map(|(kind, count)| (vec![("kind", kind)], count)),
            );
            let dropped = self.node.events.losses().counts();
            metrics.counters(
                "skiff_events_dropped_total",
                skiff_protocol::events::DROPPED_HELP,
                dropped.map(|(reason, count)| (vec![("reason", reason.to_owned())], count)),
            );
            metrics.collector(self.volumes.stats().metrics());
            metrics.into_text()
        })
    }

    fn probe_metrics(&self) -> String {
        self.pods.probe_metrics()
    }

    fn configuration(&self) -> String {
        self.configz.clone()
    }

    fn usage(&self, format: UsageFormat) -> BoxFuture<'_, Result<String, NodeError>> {
        Box::pin(async move {
            let report = self.usage.report(format);
            report.await.map_err(internal_error)
        })
    }

    fn ingress(&self) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { self.traffic.ingress_report() })
    }

    fn services(&self) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { self.traffic.services_report().await })
    }

    fn activity(&self, asked: BTreeMap<String, Option<String>>) -> BoxFuture<'_, serde_json::Value> {
        Box::pin(async move { self.traffic.activity_report(&asked).await })
    }
}
