//! The logs of the [system pods](skiff_protocol::names::system_pod): the lines that their parts have written
//! to the log of this node's server or agent.

use std::{path::PathBuf, sync::Arc};

use futures::FutureExt as _;
use skiff_pod::SystemPod;
use skiff_protocol::names::system_pod::Part;
use skiff_streaming::{LogFiles, LogFormat, NodeError};

use super::failed;

/// The logs of a kind node's processes.
#[derive(Clone, Debug)]
pub struct SystemLogs {
    /// The server's log, which only a control plane has.
    pub server: PathBuf,
    /// The agent's log.
    pub agent: PathBuf,
}

/// The parts by the start of their modules' paths. The first match counts.
const MODULES: [(&str, Part); 18] = [
    ("raft", Part::Etcd),
    ("skiff_raft", Part::Etcd),
    ("skiff_store", Part::Etcd),
    ("skiff_control::members", Part::Etcd),
    ("skiff_control::peers", Part::Etcd),
    ("skiff_control::snapshots", Part::Etcd),
    ("skiff_control::member:", Part::ControllerManager),
    ("skiff_controllers::scheduler", Part::Scheduler),
    ("skiff_controllers", Part::ControllerManager),
    ("skiff_netns_proxy::dns", Part::Dns),
    ("skiff_traffic::custom_dns", Part::Dns),
    ("skiff_netns_proxy", Part::Proxy),
    ("skiff_traffic::services", Part::Proxy),
    ("skiff_pod_network", Part::Network),
    ("skiff_traffic::bring_up", Part::Network),
    ("skiff_traffic::peers", Part::Network),
    ("skiff_traffic::policy", Part::Network),
    ("skiff_volume::provisioned", Part::Provisioner),
];

impl SystemLogs {
    pub(super) fn files(&self, pod: SystemPod, previous: bool) -> Result<LogFiles, NodeError> {
        let part = pod.part;
        if previous {
            let why = format!(
                "there is no previous container: the pod stands for {}",
                part.description()
            );
            return Err(failed(400, why));
        }
        let path = if part.is_of_server() {
            &self.server
        } else {
            &self.agent
        };
        Ok(LogFiles {
            path: path.clone(),
            stopped: Some(pod.gone.cancelled_owned().boxed()),
            format: LogFormat::Process(Arc::new(move |line| writer_of(line) == part)),
        })
    }
}

/// Returns the part that has written a line. The API server gets the rest of the server's log, such as a
/// panic. The rest of the agent's log is the kubelet's, which has no pod.
fn writer_of(line: &[u8]) -> Part {
    let mut words = line.split(u8::is_ascii_whitespace);
    let is_module =
        |word: &&[u8]| word.ends_with(b":") && (word.starts_with(b"skiff") || word.starts_with(b"raft"));
    let module = words.find(is_module).unwrap_or_default();
    let found = MODULES
        .iter()
        .find(|(start, _)| module.starts_with(start.as_bytes()));
    found.map_or(Part::ApiServer, |(_, part)| *part)
}

/// Returns the answer to a request that needs a process.
pub(super) fn refusal(name: &str, pod: &SystemPod) -> NodeError {
    let part = pod.part.description();
    failed(
        400,
        format!("pod \"{name}\" stands for {part}, and has no container: only its log can be read"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_belongs_to_the_part_of_its_first_module() {
        for (line, part) in [
            ("INFO skiff_controllers::scheduler::bind: bound", Part::Scheduler),
            (
                "WARN work{key=a b}:sync: skiff_controllers::machinery: failed",
                Part::ControllerManager,
            ),
            (
                "WARN skiff_api::server: failed name=x skiff_store: y",
                Part::ApiServer,
            ),
            ("INFO skiff_netns_proxy::dns::server: listening", Part::Dns),
            ("thread 'main' panicked", Part::ApiServer),
        ] {
            assert_eq!(writer_of(line.as_bytes()), part, "{line}");
        }
    }
}
