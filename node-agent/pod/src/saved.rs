//! `pod.json`: the pod and its [`View`], kept in the pod's run directory for the next agent.
//!
//! Serde derives the format from the names in [`View`], so renaming one needs `#[serde(rename)]` or a new
//! `VERSION`.

use std::{
    fs,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};
use skiff_objects::PodFacts as _;
use skiff_runtime::supervisor;
use skiff_support::AtomicFile;
use skiff_tasks::offload::in_place;
use tracing::warn;

use crate::{
    model::{State, View},
    supervisors,
};

const FILE: &str = "pod.json";

/// The name under which a file torn by a power loss is kept until its pod is removed.
const TORN: &str = "pod.json.torn";

/// The format that is written, and the only one that is read.
const VERSION: u32 = 1;

/// A pod as an earlier agent left it.
#[derive(Debug, Deserialize)]
pub struct SavedPod {
    /// The pod as the API had it.
    pub pod: Pod,
    /// The pod as the node saw it.
    pub view: View,
}

#[derive(Deserialize)]
struct Header {
    version: u32,
}

#[derive(Serialize)]
struct SavedPodRef<'a> {
    version: u32,
    pod: &'a Pod,
    view: &'a View,
}

/// Why the agent cannot take over the pods in its run directory.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("read {path:?}")]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "{path:?} has format version {found}, but this skiff reads only version {VERSION}; run the newer skiff that wrote \
         it, or stop this node's pods with {} first", skiff_support::remedy!("down")
    )]
    Version { path: PathBuf, found: u32 },
    #[error(
        "{path:?} is corrupt; remove it and start the agent again, which then rebuilds the pod's state from its \
         supervisor and the API"
    )]
    Corrupt {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("move {path:?} aside")]
    SetAside { path: PathBuf, source: io::Error },
    /// The message names the file, and the remedy if there is one.
    #[error(transparent)]
    Supervisor(io::Error),
}

/// Loads every pod below the agent's run directory, and checks the state files of their supervisors.
///
/// # Errors
/// For the first file that cannot be read. The agent must not start then: it would take running pods for
/// absent.
pub fn load_all(run_dir: &Path) -> Result<Vec<SavedPod>, Error> {
    let mut all = Vec::new();
    for dir in supervisors::pod_dirs(run_dir).map_err(Error::Supervisor)? {
        supervisor::check(&dir).map_err(Error::Supervisor)?;
        all.extend(load(&dir)?);
    }
    Ok(all)
}

/// Loads the pods whose files can be read, so that a corrupt file does not cost the others their signal.
///
/// # Errors
/// Fails if the pods cannot be listed.
pub fn load_readable(run_dir: &Path) -> io::Result<Vec<SavedPod>> {
    let mut all = Vec::new();
    for dir in supervisors::pod_dirs(run_dir)? {
        match load(&dir) {
            Ok(pod) => all.extend(pod),
            Err(error) => warn!(
                error = skiff_support::chain(&error),
                "cannot stop a pod gracefully"
            ),
        }
    }
    Ok(all)
}

fn load(dir: &Path) -> Result<Option<SavedPod>, Error> {
    let path = dir.join(FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if skiff_support::absence::is_absent(&error) => {
            return Ok(None);
        }
        Err(source) => return Err(Error::Read { path, source }),
    };
    match serde_json::from_slice(&bytes) {
        Ok(Header { version: VERSION }) => {}
        Ok(Header { version: found }) => return Err(Error::Version { path, found }),
        // The file is not synced, so where the run directory is on disk a power loss can leave it empty,
        // truncated or zeroed. No container runs without a supervisor, and the pod comes back as after any
        // reboot.
        Err(error) if !error.is_data() && !supervisor::is_listening(dir) => {
            warn!(?path, %error, "the state of a stopped pod is torn; recovering it from the API");
            return match fs::rename(&path, dir.join(TORN)) {
                Ok(()) => Ok(None),
                Err(source) => Err(Error::SetAside { path, source }),
            };
        }
        Err(source) => return Err(Error::Corrupt { path, source }),
    }
    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(|source| Error::Corrupt { path, source })
}

/// Returns whether the next agent needs the file. It can take a pod as new until the node has created a
/// container of it, failed it, or reported on it.
pub(crate) fn is_needed(pod: &Pod, view: &View) -> bool {
    view.containers
        .values()
        .any(|instance| instance.state != State::Waiting)
        || view.failure.is_some()
        || pod
            .status
            .as_ref()
            .is_some_and(|status| status.start_time.is_some())
}

/// Returns whether the `saved` version of a pod must be replaced with the `latest`. Of a pod that has ended,
/// only the status and the deletion matter.
pub(crate) fn is_outdated(saved: &Pod, latest: &Pod) -> bool {
    if !saved.has_ended() {
        return saved != latest;
    }
    saved.status != latest.status || saved.metadata.deletion_timestamp != latest.metadata.deletion_timestamp
}

/// Writes the file in the pod's run directory unless the view's hash is `last`, which is `None` after a
/// change of the pod. Returns the hash of the view that was written. There is no fsync: the processes that it
/// describes do not survive the machine either.
pub(crate) fn save(dir: &Path, pod: &Pod, view: &View, last: Option<u64>) -> Option<u64> {
    let version = VERSION;
    // Serializing cannot fail, because all keys of the view and of the pod are strings.
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(serde_json::to_vec(view).ok()?);
    if last == Some(hash) {
        return None;
    }
    let bytes = serde_json::to_vec(&SavedPodRef { version, pod, view }).ok()?;
    // An exit that the API may not know yet should reach the disk soon, or a power loss would run the
    // container again.
    let has_result = !pod.has_ended()
        && view
            .containers
            .values()
            .any(|instance| instance.state.ended().is_some());
    let written = in_place(|| {
        fs::create_dir_all(dir)?;
        let path = dir.join(FILE);
        let file = AtomicFile::new(&path);
        let file = if has_result {
            file.unsynced()
        } else {
            file.volatile()
        };
        file.write(&bytes)
    });
    match written {
        Ok(()) => Some(hash),
        Err(error) => {
            warn!(%error, "failed to save the state of a pod");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use serde_json::{Value, json};

    use super::*;
    use skiff_support::chain;

    const RUNNING: &str = include_str!("../../tests/golden/v1/pod-running.json");
    const STOPPING: &str = include_str!("../../tests/golden/v1/pod-stopping.json");

    /// A run directory with one pod, and the path of its file.
    fn run_dir(content: &str) -> (tempfile::TempDir, PathBuf) {
        let run = tempfile::tempdir().unwrap();
        let path = run.path().join("pods/uid").join(FILE);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        (run, path)
    }

    fn torn_files() -> [String; 3] {
        [
            String::new(),
            RUNNING[..RUNNING.len() / 2].to_owned(),
            "\0".repeat(4096),
        ]
    }

    fn assert_refused(run: &Path, path: &Path, remedy: &str) {
        let before = fs::read(path).unwrap();
        let message = chain(&load_all(run).unwrap_err());
        assert!(
            message.contains(&format!("{path:?}")) && message.contains(remedy),
            "{message}"
        );
        assert_eq!(fs::read(path).unwrap(), before);
    }

    #[test]
    fn files_of_version_1_are_read_whole_and_written_unchanged() {
        let mut states = Vec::new();
        for golden in [RUNNING, STOPPING] {
            let (run, path) = run_dir(golden);
            let saved = load_all(run.path()).unwrap().pop().unwrap();
            save(path.parent().unwrap(), &saved.pod, &saved.view, None).unwrap();
            let written = fs::read(&path).unwrap();
            let parse = |bytes| serde_json::from_slice::<Value>(bytes).unwrap();
            assert_eq!(parse(&written), parse(golden.as_bytes()));
            states.extend(saved.view.containers.into_values().map(|instance| instance.state));
        }
        assert!(states.contains(&State::Waiting));
        assert!(states.iter().any(|state| matches!(state, State::Running { .. })));
        assert!(states.iter().any(|state| matches!(state, State::Stopping { .. })));
        assert!(states.iter().any(|state| matches!(state, State::Exited(_))));
    }

    fn pod(metadata: &Value, status: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    }

    #[test]
    fn a_new_pod_is_saved_with_its_first_container_failure_or_status() {
        let new = pod(&json!({}), &json!({"phase": "Pending"}));
        let mut view = View::default();
        view.containers.entry("c".into()).or_default();
        assert!(!is_needed(&new, &view));
        assert!(is_needed(
            &pod(&json!({}), &json!({"startTime": "2026-01-01T00:00:00Z"})),
            &view
        ));
        let failed = View {
            failure: Some(crate::failure::Failure::deadline_exceeded()),
            ..view.clone()
        };
        assert!(is_needed(&new, &failed));
        view.containers.entry("c".into()).or_default().state = State::Creating;
        assert!(is_needed(&new, &view));
    }

    #[test]
    fn a_pod_that_has_ended_is_saved_again_only_for_its_status_or_deletion() {
        let tracked = json!({"finalizers": ["f"]});
        let plain = json!({});
        let deleted = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        let running = json!({"phase": "Running"});
        let ended = json!({"phase": "Failed"});
        let explained = json!({"phase": "Failed", "reason": "r"});
        assert!(is_outdated(&pod(&tracked, &running), &pod(&plain, &running)));
        assert!(is_outdated(&pod(&plain, &running), &pod(&plain, &ended)));
        assert!(!is_outdated(&pod(&tracked, &ended), &pod(&plain, &ended)));
        assert!(is_outdated(&pod(&plain, &ended), &pod(&deleted, &ended)));
        assert!(is_outdated(&pod(&plain, &ended), &pod(&plain, &explained)));
    }

    #[test]
    fn an_unknown_version_is_refused_whatever_its_layout() {
        let same_layout = RUNNING.replacen(r#""version":1"#, r#""version":2"#, 1);
        for content in [&same_layout, r#"{"version":2,"view":[]}"#] {
            let (run, path) = run_dir(content);
            assert_refused(run.path(), &path, "run the newer skiff");
        }
    }

    #[test]
    fn json_of_the_wrong_shape_is_refused() {
        for content in ["{}", r#"{"version":1}"#, r#"{"version":"1"}"#] {
            let (run, path) = run_dir(content);
            assert_refused(run.path(), &path, "remove it");
        }
    }

    #[test]
    fn a_torn_file_is_refused_while_its_supervisor_runs() {
        for content in torn_files() {
            let (run, path) = run_dir(&content);
            let _supervisor = UnixListener::bind(path.with_file_name("supervisor.sock")).unwrap();
            assert_refused(run.path(), &path, "remove it");
        }
    }

    #[test]
    fn a_torn_file_without_a_supervisor_is_set_aside() {
        for content in torn_files() {
            let (run, path) = run_dir(&content);
            fs::write(path.with_file_name("state.json"), &content).unwrap();
            assert!(load_all(run.path()).unwrap().is_empty());
            assert_eq!(fs::read_to_string(path.with_file_name(TORN)).unwrap(), content);
        }
    }

    #[test]
    fn a_newer_state_file_of_the_supervisor_is_refused() {
        let (run, path) = run_dir(RUNNING);
        let state = path.with_file_name("state.json");
        fs::write(&state, r#"{"version":2}"#).unwrap();
        assert_refused(run.path(), &state, "run the newer skiff");
    }
}
