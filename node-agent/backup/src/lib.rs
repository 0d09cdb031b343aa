//! Backs volumes up to restic repositories, and restores them.
//!
//! ```text
//! server ◄── grant, permits ──► agent ◄── lines of JSON ──► worker process (rustic_core) ◄──► directory or S3
//! ```
//!
//! [`inspect`], [`back_up`] and [`restore`] are the agent's side. Dropping their futures kills the worker.

mod engine;
mod worker;

use std::{io, path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skiff_backup_repository::{ACCESS_PATH, AccessRequest, Grant, Operation, REPOSITORIES_PATH};
use skiff_node_client::NodeContext;
use skiff_protocol::{
    events::Severity,
    volume::{Content, Lineage, Status},
};
use skiff_volume_plan::inventory::Backups;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout},
    time::{Instant, sleep, timeout},
};

pub use self::worker::serve_if_launched;
use self::worker::{Job, Message, Task};

/// How long the worker may be silent. It exceeds the time that one request to S3 may take.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A job outlasts an outage of the servers up to this length.
const OUTAGE_LIMIT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long an inspection waits for the first sign of a repository. Pods may be waiting too.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an inspection may take to list a repository that it has reached.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

/// The volume that a job is for.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    /// The node that owns the volume.
    pub node: &'a Arc<NodeContext>,
    /// The name of the PersistentVolume.
    pub volume: &'a str,
    /// The volume's records.
    pub status: &'a Status,
}

/// The repository that an inspection reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum InspectionTarget {
    /// The repository of this name.
    Named(String),
    /// The repository of the volume's settings, which must also be ready for a backup.
    BeforeBackup,
}

/// A backup that is complete and verified.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedBackup {
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// The bytes that the backup added to the repository.
    pub added_bytes: u64,
}

/// The backup to restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Selection {
    /// The backup whose ID starts with this text.
    Id(String),
    /// The volume's latest backup. A new claim takes the latest of the claim that it names.
    Latest,
    /// The volume's own latest backup, whatever its claim was restored from.
    LatestOwn,
}

/// A backup that was restored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoredBackup {
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// The time of the data. The backup has every write before it.
    pub time: Timestamp,
    /// The lineage that the restored files have in this volume, if the backup records one.
    pub lineage: Option<Lineage>,
}

/// The error of a backup or restore.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("ask a server for access to the backup repository")]
    Access(#[source] Box<kube::Error>),
    #[error("run the backup process")]
    Process(#[from] io::Error),
    #[error("the backup process ended with {0}; it may have run out of memory")]
    Died(std::process::ExitStatus),
    #[error("the backup process made no progress for {STALL_TIMEOUT:?}")]
    Stalled,
    #[error("it did not answer within {CONTACT_TIMEOUT:?}")]
    Silent,
    #[error("its backups could not be listed within {LISTING_TIMEOUT:?}")]
    Slow,
    #[error("{message}")]
    Failed { message: String, is_permanent: bool },
}

impl Error {
    /// Whether a retry cannot succeed until somebody acts.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Failed {
                is_permanent: true,
                ..
            }
        )
    }
}

/// Returns the names of the repositories that may have backups of a volume's claim.
///
/// # Errors
/// Fails if no server answers.
pub async fn repositories(subject: Subject<'_>) -> Result<Vec<String>, Error> {
    let request = AccessRequest {
        volume: subject.volume.into(),
        checks_owner: true,
        ..AccessRequest::default()
    };
    let mut names = match post(subject.node, REPOSITORIES_PATH, &request).await {
        // The server repeats a refusal for the volume's own repository, whose inspection then reports it.
        Err(Error::Failed { .. }) => Vec::new(),
        names => names?,
    };
    let own = subject.status.placement.settings.backup_repository.clone();
    names.extend(own.filter(|own| !names.contains(own)));
    Ok(names)
}

/// Returns the latest backups of a volume's claim in one repository. Also records there which of them a user
/// has given up; if that fails, the next inspection tries again.
///
/// # Errors
/// Fails if the repository cannot be read. Before a backup, also fails if that would have to wait for a lock.
#[tracing::instrument(name = "backup_inspection", skip_all, fields(repository = ?inspected))]
pub async fn inspect(subject: Subject<'_>, inspected: InspectionTarget) -> Result<Backups, Error> {
    let (contact_timeout, listing_timeout) = match inspected {
        InspectionTarget::Named(_) => (CONTACT_TIMEOUT, LISTING_TIMEOUT),
        InspectionTarget::BeforeBackup => (STALL_TIMEOUT, STALL_TIMEOUT),
    };
    let mut worker = Worker::start(subject, Task::Inspect(inspected), Path::new("/"), None).await?;
    let contact = timeout(contact_timeout, worker.result::<()>(&|_, _| ())).await;
    contact.map_err(|_| Error::Silent)??;
    let listed = timeout(listing_timeout, worker.result(&|_, _| ())).await;
    let backups = listed.map_err(|_| Error::Slow)??;
    let recorded = timeout(CONTACT_TIMEOUT, worker.result::<()>(&|_, _| ())).await;
    if let Err(error) = recorded.unwrap_or(Err(Error::Silent)) {
        tracing::warn!(
            error = skiff_support::chain(&error),
            "cannot record in the repository which backups were given up"
        );
    }
    Ok(backups)
}

/// Backs up `tree`, which must not change meanwhile, as a state of a volume. Then expires the backups that
/// this one continues, as the volume's settings say; if that fails, the claim only gets an event. `rate` is
/// in bytes per second.
#[tracing::instrument(name = "backup", skip_all)]
pub async fn back_up(
    subject: Subject<'_>,
    tree: &Path,
    content: Content,
    rate: Option<u64>,
) -> Result<SavedBackup, Error> {
    let keep = subject.status.placement.settings.backup_keep.clone();
    let mut worker = Worker::start(subject, Task::BackUp { content, keep }, tree, rate).await?;
    let saved = worker.result(&|_, _| ()).await?;
    if let Err(error) = worker.result::<()>(&|_, _| ()).await {
        let Grant {
            namespace,
            claim,
            claim_uid,
            ..
        } = worker.job.grant;
        let about = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("PersistentVolumeClaim".into()),
            namespace: Some(namespace),
            name: Some(claim),
            uid: Some(claim_uid),
            ..Default::default()
        };
        let message = format!(
            "The backup succeeded, but old data was not removed: {}",
            skiff_support::chain(&error)
        );
        subject
            .node
            .events
            .record(about, Severity::Warning, "BackupPruneFailed", message);
    }
    Ok(saved)
}

/// Creates the directory `into` from a backup, or completes it if an earlier attempt has begun the same
/// backup. The caller syncs the directory, or removes its parent. `progress` gets the bytes so far, and the
/// total.
#[tracing::instrument(name = "backup_restore", skip_all, fields(?backup))]
pub async fn restore(
    subject: Subject<'_>,
    backup: Selection,
    into: &Path,
    rate: Option<u64>,
    progress: &(dyn Fn(u64, u64) + Sync),
) -> Result<RestoredBackup, Error> {
    Worker::start(subject, Task::Restore(backup), into, rate)
        .await?
        .result(progress)
        .await
}

struct Worker<'a> {
    node: &'a NodeContext,
    job: Job,
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl<'a> Worker<'a> {
    async fn start(
        Subject { node, volume, status }: Subject<'a>,
        task: Task,
        tree: &Path,
        rate: Option<u64>,
    ) -> Result<Self, Error> {
        let grant = ask(node, volume, &task, None, None).await?;
        let job = Job {
            grant,
            volume: volume.into(),
            status: status.clone(),
            task,
            tree: tree.into(),
            rate,
        };
        let mut process = tokio::process::Command::from(worker::command())
            .kill_on_drop(true)
            .spawn()?;
        let (mut input, output) = process
            .stdin
            .take()
            .zip(process.stdout.take())
            .expect("both are pipes");
        input.write_all(&worker::line(&job)?).await?;
        Ok(Self {
            node,
            job,
            process,
            input,
            output: BufReader::new(output).lines(),
        })
    }

    /// Serves the worker's requests for permits until it has finished its next step, and returns that step's
    /// result.
    async fn result<T: DeserializeOwned>(
        &mut self,
        progress: &(dyn Fn(u64, u64) + Sync),
    ) -> Result<T, Error> {
        while let Some(line) = timeout(STALL_TIMEOUT, self.output.next_line())
            .await
            .map_err(|_| Error::Stalled)??
        {
            match serde_json::from_str(&line).map_err(io::Error::from)? {
                Message::Progress(bytes, total_bytes) => progress(bytes, total_bytes),
                Message::Permit(operation, checksum) => {
                    let Job {
                        volume, task, grant, ..
                    } = &self.job;
                    let permit: String = ask(
                        self.node,
                        volume,
                        task,
                        Some((grant.scope.clone(), operation)),
                        checksum,
                    )
                    .await?;
                    // If the worker has ended, its next line or its status says why.
                    self.input.write_all(&worker::line(&permit)?).await.ok();
                }
                Message::Done(result) => return Ok(serde_json::from_value(result).map_err(io::Error::from)?),
                Message::Failed {
                    message,
                    is_permanent,
                } => {
                    return Err(Error::Failed {
                        message,
                        is_permanent,
                    });
                }
            }
        }
        Err(Error::Died(self.process.wait().await?))
    }
}

/// Asks a server for the grant, or for the permit of an operation.
async fn ask<T: DeserializeOwned>(
    node: &NodeContext,
    volume: &str,
    task: &Task,
    operation: Option<(String, Operation)>,
    checksum: Option<String>,
) -> Result<T, Error> {
    let request = AccessRequest {
        volume: volume.into(),
        is_backup: matches!(
            task,
            Task::BackUp { .. } | Task::Inspect(InspectionTarget::BeforeBackup)
        ),
        repository: match task {
            Task::Inspect(InspectionTarget::Named(name)) => Some(name.clone()),
            _ => None,
        },
        operation,
        checksum,
        checks_owner: true,
    };
    post(node, ACCESS_PATH, &request).await
}

/// Posts a request to a server, and repeats it during an outage.
async fn post<T: DeserializeOwned>(
    node: &NodeContext,
    path: &str,
    request: &AccessRequest,
) -> Result<T, Error> {
    let body = worker::line(request)?;
    let start = Instant::now();
    loop {
        let request = http::Request::post(path)
            .body(body.clone())
            .map_err(io::Error::other)?;
        // The answer is read as text, because kube logs an answer that it cannot parse.
        let answer = timeout(REQUEST_TIMEOUT, node.client.request_text(request)).await;
        match answer.unwrap_or_else(|elapsed| Err(kube::Error::Service(elapsed.into()))) {
            Ok(text) => return Ok(serde_json::from_str(&text).map_err(io::Error::from)?),
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404 | 409 | 422) => {
                return Err(Error::Failed {
                    message: status.message,
                    is_permanent: status.code != 409,
                });
            }
            Err(error) if start.elapsed() > OUTAGE_LIMIT => return Err(Error::Access(error.into())),
            Err(error) => {
                tracing::debug!(%error, "a request about a backup repository failed; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}
