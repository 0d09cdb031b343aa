//! The watchdog runs on a thread here, and a shell stands in for the supervisor. `e2e storage::quiesce` has
//! real pods.

use std::{
    fs,
    os::unix::{net::UnixStream, process::CommandExt as _},
    path::PathBuf,
    process::{Child, Command},
    thread,
    time::Instant,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::json;

use super::{
    journal::{Journal, Undo},
    *,
};

const LONG: Duration = Duration::from_secs(60);

fn eventually(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LONG);
        thread::sleep(Duration::from_millis(1));
    }
}

/// Two writers that fork all the time, and a process that sleeps.
struct FakePod {
    dir: tempfile::TempDir,
    supervisor: Child,
    cgroup: Option<PathBuf>,
}

impl FakePod {
    fn start(cgroup: Option<PathBuf>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"[ -z "$1" ] || echo 0 >"$1/cgroup.procs"
            name=$(printf 'a) \377'); ln -s /bin/sleep "$name"; "./$name" 600 & echo $! >sleeper
            for _ in 1 2; do while :; do sh -c '/bin/echo >>log; :'; done & done; wait"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh"]).args(&cgroup);
        let supervisor = command.current_dir(&dir).process_group(0).spawn().unwrap();
        let pod = Self {
            dir,
            supervisor,
            cgroup,
        };
        let children = format!("/proc/{0}/task/{0}/children", pod.supervisor.id());
        eventually(|| fs::read_to_string(&children).unwrap().split_whitespace().count() == 3);
        pod.expect_writes();
        pod
    }

    fn written(&self) -> u64 {
        fs::metadata(self.dir.path().join("log")).map_or(0, |file| file.len())
    }

    fn expect_writes(&self) {
        let before = self.written();
        eventually(|| self.written() > before + 2);
    }

    async fn expect_no_writes(&self) {
        let before = self.written();
        sleep(Duration::from_millis(10)).await;
        assert_eq!(self.written(), before);
    }

    fn sleeper(&self) -> i32 {
        fs::read_to_string(self.dir.path().join("sleeper"))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    }

    fn is_sleeper_stopped(&self) -> bool {
        String::from_utf8_lossy(&fs::read(format!("/proc/{}/stat", self.sleeper())).unwrap()).contains(") T ")
    }

    fn signal_sleeper(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.sleeper()).unwrap(), signal).unwrap();
        eventually(|| self.is_sleeper_stopped() == (signal == Signal::STOP));
    }

    async fn stop(&self, limit: Duration, meanwhile: impl Future<Output = ()>) -> Result<Duration, Cause> {
        self.pause(Method::Stop(self.supervisor.id()), limit, meanwhile)
            .await
    }

    async fn pause(
        &self,
        method: Method,
        limit: Duration,
        meanwhile: impl Future<Output = ()>,
    ) -> Result<Duration, Cause> {
        let (ours, theirs) = UnixStream::pair().unwrap();
        thread::spawn(move || watchdog::serve(&theirs));
        let (paused, is_paused) = oneshot::channel();
        let until = async {
            is_paused.await.unwrap();
            meanwhile.await;
            Ok(())
        };
        let dir = self.dir.path().into();
        let result = watchdog::converse(ours, &Request { dir, method, limit }, paused, until).await;
        self.expect_writes();
        result
    }
}

impl Drop for FakePod {
    fn drop(&mut self) {
        kill_process_group(Pid::from_child(&self.supervisor), Signal::KILL).unwrap();
        self.supervisor.wait().unwrap();
        if let Some(cgroup) = &self.cgroup {
            eventually(|| fs::remove_dir(cgroup).is_ok());
        }
    }
}

#[tokio::test]
async fn forking_writers_stop_and_a_stopped_process_stays_so() {
    let pod = FakePod::start(None);
    pod.signal_sleeper(Signal::STOP);
    for _ in 0..20 {
        pod.stop(LONG, pod.expect_no_writes()).await.unwrap();
        assert!(pod.is_sleeper_stopped());
    }
    pod.signal_sleeper(Signal::CONT);
}

#[tokio::test]
async fn a_process_that_ran_is_noticed_although_it_has_stopped_again() {
    let pod = FakePod::start(None);
    let run = async {
        pod.signal_sleeper(Signal::CONT);
        pod.signal_sleeper(Signal::STOP);
    };
    assert_eq!(pod.stop(LONG, run).await, Err(Cause::Ran));
}

#[tokio::test]
async fn the_limit_resumes_the_pod_while_the_agent_hangs() {
    let pod = FakePod::start(None);
    let limit = Duration::from_millis(300);
    assert_eq!(
        pod.stop(limit, async { pod.expect_writes() }).await,
        Err(Cause::Limit(limit))
    );
}

#[tokio::test]
async fn dropping_the_future_resumes_the_pod() {
    let pod = FakePod::start(None);
    let paused = CancellationToken::new();
    let forever = async {
        paused.cancel();
        std::future::pending().await
    };
    assert_eq!(
        paused.run_until_cancelled(pod.stop(LONG * 2, forever)).await,
        None
    );
    pod.expect_writes();
}

#[tokio::test]
async fn the_journal_of_a_killed_watchdog_resumes_the_pod() {
    let pod = FakePod::start(None);
    let mut journal = Journal::open(pod.dir.path()).unwrap();
    let record = |process| journal.record(&Undo::Continue(process));
    signals::stop(pod.supervisor.id(), record, &|| Ok(())).unwrap();
    drop(journal);
    pod.expect_no_writes().await;
    recover(pod.dir.path());
    pod.expect_writes();
    assert!(!journal::has_steps(pod.dir.path()));
}

#[tokio::test]
async fn each_freezer_of_this_host_stills_writers_and_a_thaw_is_noticed() {
    let mut is_tested = false;
    for hierarchy in ["freezer", "unified", ""] {
        let top = Path::new("/sys/fs/cgroup").join(hierarchy);
        let dir = top.join(format!("skiff-quiesce-test-{}", std::process::id()));
        if !top.join("cgroup.procs").exists() || fs::create_dir(&dir).is_err() {
            continue;
        }
        let pod = FakePod::start(Some(dir.clone()));
        let freezer = if hierarchy == "freezer" {
            Freezer::V1(dir)
        } else {
            Freezer::V2(dir)
        };
        let method = || Method::Freeze(freezer.clone());
        for _ in 0..10 {
            pod.pause(method(), LONG, pod.expect_no_writes()).await.unwrap();
        }
        let thaw = async { freezer.thaw().unwrap() };
        assert_eq!(pod.pause(method(), LONG, thaw).await, Err(Cause::Ran));
        is_tested = true;
    }
    if !is_tested {
        skiff_test_skip::unmet("needs root to create a cgroup");
    }
}

#[test]
fn a_missing_or_invalid_hook_is_a_permanent_error_that_names_its_annotation() {
    let hooks = |key: &str, value: Option<&str>| {
        let mut annotations =
            std::collections::BTreeMap::from([(hook::PRE, r#"["a"]"#), (hook::POST, r#"["b"]"#)]);
        annotations.remove(key);
        annotations.extend(value.map(|value| (key, value)));
        let pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "db"}]}});
        Hooks::from_pod(&serde_json::from_value(pod).unwrap())
    };
    assert!(hooks(hook::CONTAINER, None).is_ok() && hooks(hook::CONTAINER, Some("db")).is_ok());
    for (key, value) in [
        (hook::PRE, Some("sync")),
        (hook::PRE, Some("[]")),
        (hook::POST, None),
        (hook::CONTAINER, Some("web")),
    ] {
        let error = hooks(key, value).unwrap_err().for_pod("a/b");
        assert!(error.is_permanent() && error.to_string().contains(key), "{error}");
    }
}
