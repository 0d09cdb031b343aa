//! Observes the state of a cluster, and decides how `skiff up` starts it. [`Plan::new`] does no I/O.

use anyhow::{Result, bail, ensure};
use skiff_support::remedy;

use crate::{
    local_server::LocalServer,
    paths::{Paths, exists},
    process::{self, Process},
    settings::Phase,
    systemd::services,
    topology::{self, Node},
};

/// The state in which `skiff up` finds its cluster.
#[derive(Debug)]
pub enum State {
    /// Nothing runs, and no node has a store.
    New,
    Stopped,
    /// This monitor runs.
    Running(Process),
    /// This monitor runs a binary that the caller's has replaced.
    Outdated(Process),
    /// The server and the agent have outlived their monitor.
    Orphaned,
    OnlyServer,
    OnlyAgent,
    /// Some processes of a cluster with several nodes on this machine run.
    LocalNodes,
    /// Release 0.4.0 or an earlier one runs.
    TooOld,
    /// The cluster is a service, which this command line starts.
    Installed(String),
}

impl State {
    /// Observes the cluster, whose first node has these processes.
    pub fn observe(paths: &Paths, [monitor, server, agent]: [Option<Process>; 3]) -> Result<Self> {
        if let Some(command) = services::start_command(paths) {
            return Ok(Self::Installed(command));
        }
        let mut has_store = false;
        for node in Node::all(paths) {
            let mut running = process::ROLES.iter().filter_map(|role| node.process(role));
            if !running.all(Process::has_our_program) && LocalServer::is_too_old(&node.paths) {
                return Ok(Self::TooOld);
            }
            has_store |= exists(&node.paths.data.join("store"))?;
        }
        Ok(match (monitor, server, agent) {
            _ if topology::is_running(paths) => Self::LocalNodes,
            (Some(monitor), ..) if monitor.is_outdated() => Self::Outdated(monitor),
            (Some(monitor), ..) => Self::Running(monitor),
            (None, Some(_), Some(_)) => Self::Orphaned,
            (None, Some(_), None) => Self::OnlyServer,
            (None, None, Some(_)) => Self::OnlyAgent,
            (None, None, None) if has_store => Self::Stopped,
            (None, None, None) => Self::New,
        })
    }
}

/// The time at which to check that this machine can run a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum HostCheck {
    /// A server runs, and has its ports.
    Never,
    /// The check forks, which it cannot once resolving the settings has opened the store and started threads.
    BeforeSettings,
    AfterSettings,
}

/// One step of the start of a cluster with one node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Records whether the running cluster is open to the network, unless an earlier start has.
    RecordExposure,
    /// Applies `--volume-dir`. The agent does that too, but its failure would only show in its log.
    UseVolumeDir,
    OutwaitHeartbeat,
    /// Creates the cluster's keys if necessary, and the agent's kubeconfig.
    JoinNode,
    /// Records the settings, and starts a monitor.
    StartMonitor,
    /// Starts a monitor that only adopts the server and the agent.
    AdoptProcesses,
    AwaitMonitor(Process),
    ReplaceMonitor(Process),
}

/// The way from a [`State`] to a running cluster.
#[derive(Debug, PartialEq)]
pub struct Plan {
    pub phase: Phase,
    pub host_check: HostCheck,
    /// The steps for a cluster of one node. The start of several nodes finds its steps for each node.
    pub steps: Vec<Step>,
}

impl Plan {
    /// Plans the start, or refuses it. `drops_settings` stands for `--forget-flags` and `--unset`.
    pub fn new(state: &State, drops_settings: bool) -> Result<Self> {
        use HostCheck::{AfterSettings, BeforeSettings, Never};
        use Phase::{Outdated, Running, Stopped};
        use Step::*;

        let all = vec![UseVolumeDir, OutwaitHeartbeat, JoinNode, StartMonitor];
        let (phase, host_check, steps) = match *state {
            State::New => (Stopped, AfterSettings, all),
            State::Stopped => (Stopped, BeforeSettings, all),
            State::Running(monitor) => (Running, Never, vec![RecordExposure, AwaitMonitor(monitor)]),
            State::Outdated(monitor) => (Outdated, Never, vec![RecordExposure, ReplaceMonitor(monitor)]),
            State::Orphaned => (Running, Never, vec![RecordExposure, AdoptProcesses]),
            State::OnlyServer => (Running, Never, vec![UseVolumeDir, StartMonitor]),
            State::OnlyAgent => (Running, BeforeSettings, vec![JoinNode, StartMonitor]),
            State::LocalNodes => (Running, Never, Vec::new()),
            State::TooOld => bail!(
                "the running cluster is of skiff 0.4.0 or earlier, which this release cannot take over: run {} and then {}; \
                 objects, images and volumes are kept",
                remedy!("down"),
                remedy!("up")
            ),
            State::Installed(ref command) => bail!(
                "skiff is installed as a service here: start it with `{command}`, or run {}",
                remedy!("uninstall")
            ),
        };
        ensure!(
            phase == Stopped || !drops_settings,
            "skiff is already running: run {} before --forget-flags or --unset",
            remedy!("down")
        );
        Ok(Self {
            phase,
            host_check,
            steps,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::Read as _,
        process::{Command, Stdio},
    };

    use super::{HostCheck::*, Step::*, *};
    use crate::paths::names;

    #[test]
    fn each_state_starts_only_what_does_not_run() {
        let monitor = Process::current().unwrap();
        let all = [UseVolumeDir, OutwaitHeartbeat, JoinNode, StartMonitor];
        let table: [(State, Phase, HostCheck, &[Step]); 8] = [
            (State::New, Phase::Stopped, AfterSettings, &all),
            (State::Stopped, Phase::Stopped, BeforeSettings, &all),
            (
                State::Running(monitor),
                Phase::Running,
                Never,
                &[RecordExposure, AwaitMonitor(monitor)],
            ),
            (
                State::Outdated(monitor),
                Phase::Outdated,
                Never,
                &[RecordExposure, ReplaceMonitor(monitor)],
            ),
            (
                State::Orphaned,
                Phase::Running,
                Never,
                &[RecordExposure, AdoptProcesses],
            ),
            (
                State::OnlyServer,
                Phase::Running,
                Never,
                &[UseVolumeDir, StartMonitor],
            ),
            (
                State::OnlyAgent,
                Phase::Running,
                BeforeSettings,
                &[JoinNode, StartMonitor],
            ),
            (State::LocalNodes, Phase::Running, Never, &[]),
        ];
        for (state, phase, host_check, steps) in table {
            let plan = Plan::new(&state, false).unwrap();
            assert_eq!(
                (plan.phase, plan.host_check, &*plan.steps),
                (phase, host_check, steps),
                "{state:?}"
            );
            match Plan::new(&state, true) {
                Ok(same) => assert!(phase == Phase::Stopped && same == plan, "{state:?}"),
                Err(error) => assert!(
                    phase != Phase::Stopped && error.to_string().contains("before --forget-flags"),
                    "{state:?}: {error}"
                ),
            }
        }
    }

    #[test]
    fn a_service_and_a_release_before_0_5_0_are_refused_with_the_next_step() {
        for (state, advice) in [
            (
                State::Installed("systemctl start it".into()),
                "`systemctl start it`",
            ),
            (State::TooOld, " down` and then `skiff"),
        ] {
            let error = Plan::new(&state, false).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }

    #[test]
    fn another_binary_is_too_old_only_if_its_records_are_those_of_an_old_release() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().join("data"), dir.path().join("run"));
        for dir in [paths.pki(), paths.data.join("store"), paths.run.clone()] {
            fs::create_dir_all(dir).unwrap();
        }
        fs::write(paths.ca_key(), "").unwrap();
        let observe = |monitor| State::observe(&paths, [monitor, None, None]).unwrap();
        let record = |more: &str| {
            let text = format!(r#"{{"url":"https://127.0.0.1:1","advertise":"127.0.0.1:1"{more}}}"#);
            fs::write(paths.run.join(names::SERVER_ADDRESS), text).unwrap();
        };
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read line"]);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        // The child runs its own binary once it has written.
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let monitor = Process::from_child(&child);
        monitor
            .unwrap()
            .save(&process::file(&paths.run, "monitor"))
            .unwrap();

        let without_record = observe(monitor);
        let pair = serde_json::json!({"version": 1, "run_dir": paths.run});
        fs::write(paths.data.join("run-dir.json"), pair.to_string()).unwrap();
        let starting = observe(monitor);
        record(r#","version":999"#);
        let later_release = observe(monitor);
        record(r#","listening":"127.0.0.1:1""#);
        let with_listener = observe(monitor);
        record("");
        let without_listener = observe(monitor);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(matches!(without_record, State::TooOld), "{without_record:?}");
        assert!(matches!(starting, State::Running(_)), "{starting:?}");
        assert!(matches!(later_release, State::Running(_)), "{later_release:?}");
        assert!(matches!(with_listener, State::Running(_)), "{with_listener:?}");
        assert!(matches!(without_listener, State::TooOld), "{without_listener:?}");
        assert!(matches!(observe(None), State::Stopped));
    }
}
