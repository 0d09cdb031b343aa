//! The process that runs one job. It reads the [`Job`] and then its permits from standard input, and exits
//! when that closes.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs,
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::{process, thread};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_backup_repository::{Grant, Operation, Permits};
use skiff_protocol::volume::{Content, Status};
use skiff_sys::process::exit;

use crate::{
    InspectionTarget, Selection,
    engine::{At as _, Engine, Error, prepare_restore},
};

const TITLE: &str = "skiff-backup";
const INHERITED: [&str; 6] = [
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTPS_PROXY",
    "https_proxy",
    "NO_PROXY",
    "no_proxy",
];
/// The most CPUs that a worker may use, because rustic sizes its thread pools and queues by them.
const MAX_CPUS: usize = 4;
/// The worker's memory limit. The index and the largest directory are held in memory.
const MAX_MEMORY: u64 = 4 << 30;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub grant: Grant,
    pub volume: String,
    pub status: Status,
    pub task: Task,
    pub tree: OsString,
    pub rate: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// A backup, which has two steps: the backup itself, and the retention.
    BackUp {
        content: Content,
        keep: BTreeMap<String, u16>,
    },
    Restore(Selection),
    /// An inspection, which has three steps: reaching the repository, listing it, and recording the rejected
    /// backups.
    Inspect(InspectionTarget),
}

/// A line of the worker's output.
#[derive(Serialize, Deserialize)]
pub(crate) enum Message {
    /// The bytes that a restore has written, and its total. Any other job sends zeros, as a sign of life.
    Progress(u64, u64),
    Permit(Operation, Option<String>),
    /// The result of a step.
    Done(Value),
    Failed {
        message: String,
        is_permanent: bool,
    },
}

pub(crate) fn line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(value)? + "\n").into())
}

pub(crate) fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(TITLE).stdin(Stdio::piped()).stdout(Stdio::piped());
    // rustic writes file times in the local zone. glibc would keep freed chunks in an arena for each thread.
    command.env_clear().env("TZ", "UTC0").env("MALLOC_ARENA_MAX", "2");
    command.envs(
        INHERITED
            .iter()
            .filter_map(|name| Some((name, env::var_os(name)?))),
    );
    command
}

/// Runs the job and exits, if the agent started this process as a worker; otherwise returns at once. Call it
/// early in `main`.
pub fn serve_if_launched() {
    if !env::args_os().eq([TITLE]) {
        return;
    }
    limit_resources();
    // A panic ends the process, or rustic's other threads could take the end of a channel for the end of the
    // input.
    std::panic::set_hook(Box::new(|panic| fail(panic.to_string(), false)));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        // The worker ends with its input, whether that was closed or has failed.
        let _ = io::stdin()
            .lines()
            .map_while(Result::ok)
            .try_for_each(|line| sender.send(line));
        exit(1)
    });
    let job = receive(&lines);
    let lines = Mutex::new(lines);
    let permits = Box::new(move |operation: &Operation, checksum: Option<&str>| {
        let lines = lines.lock();
        send(&Message::Permit(operation.clone(), checksum.map(String::from)));
        Ok(receive(&lines))
    });
    match run(job, permits) {
        Ok(()) => exit(0),
        Err(error) => fail(skiff_support::chain(&error), error.is_permanent()),
    }
}

fn run(job: Job, permits: Permits) -> Result<(), Error> {
    let reported = Mutex::new(Instant::now());
    let progress = Box::new(move |bytes, total_bytes| {
        if let Some(mut last) = reported
            .try_lock()
            .filter(|last| last.elapsed() > PROGRESS_INTERVAL)
        {
            *last = Instant::now();
            send(&Message::Progress(bytes, total_bytes));
        }
    });
    let engine = Engine::open(job.grant, job.volume, job.status, job.rate, permits, progress)?;
    // With relative paths, a restore takes paths as long as the backup did, and a dying worker cannot write
    // to its successor's tree.
    let tree = Path::new(&job.tree);
    let here = Path::new(".");
    match job.task {
        Task::Inspect(inspected) => {
            if matches!(inspected, InspectionTarget::BeforeBackup) {
                engine.prepare_backup()?;
            }
            send(&Message::Done(Value::Null));
            let (latest, rejected) = engine.inspect()?;
            send(&Message::Done(json!(latest)));
            if let Some(rejected) = rejected {
                engine.reject(rejected)?;
            }
            send(&Message::Done(Value::Null));
        }
        Task::BackUp { content, keep } => {
            env::set_current_dir(tree).at("open", tree)?;
            let saved = engine.back_up(here, &content)?;
            send(&Message::Done(json!(saved)));
            engine.expire(&saved.snapshot, &content, &keep)?;
            send(&Message::Done(Value::Null));
        }
        Task::Restore(selection) => {
            let backup = engine.choose(&selection)?;
            let is_resumed = prepare_restore(tree, &backup.id)?;
            env::set_current_dir(tree).at("open", tree)?;
            send(&Message::Done(json!(engine.restore(&backup, here, is_resumed)?)));
        }
    }
    Ok(())
}

/// Lowers this process's priority below pods and the agent, and limits its resources. If the kernel refuses a
/// setting, the backup still runs.
fn limit_resources() {
    let _ = thread::set_name(c"skiff-backup");
    let _ = process::nice(10);
    let _ = skiff_sys::schedule::set_io_priority(2, 7);
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    for (resource, limit) in [
        (process::Resource::Data, Some(MAX_MEMORY)),
        (process::Resource::Core, Some(0)),
    ] {
        let _ = process::setrlimit(
            resource,
            process::Rlimit {
                current: limit,
                maximum: limit,
            },
        );
    }
    if let Ok(allowed) = thread::sched_getaffinity(None) {
        let mut chosen = thread::CpuSet::new();
        (0..thread::CpuSet::MAX_CPU)
            .rev()
            .filter(|&cpu| allowed.is_set(cpu))
            .take(MAX_CPUS)
            .for_each(|cpu| chosen.set(cpu));
        let _ = thread::sched_setaffinity(None, &chosen);
    }
}

fn send(message: &Message) {
    if line(message)
        .and_then(|line| io::stdout().write_all(&line))
        .is_err()
    {
        exit(1);
    }
}

fn receive<T: serde::de::DeserializeOwned>(lines: &mpsc::Receiver<String>) -> T {
    lines
        .recv()
        .ok()
        .and_then(|line| serde_json::from_str(&line).ok())
        .unwrap_or_else(|| exit(1))
}

fn fail(message: String, is_permanent: bool) -> ! {
    send(&Message::Failed {
        message,
        is_permanent,
    });
    exit(1)
}
