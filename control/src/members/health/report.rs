//! The facts that only this member knows: its disk, its certificates and its scheduled backups.

use std::{path::PathBuf, sync::Arc, time::Instant};

use jiff::Timestamp;
use skiff_api::{Status, administration::Administration};
use skiff_health::{Backup, Disk, ServerReport};

use crate::{
    members::Membership,
    pki::{ServingCertificate, Tls},
};

/// The parts of the member that its report and its checks describe.
pub(crate) struct Sources {
    pub store_dir: PathBuf,
    pub serving: Arc<ServingCertificate>,
    pub to_members: Arc<Tls>,
    pub administration: Option<Arc<dyn Administration>>,
    /// Whether the member is set up to order certificates. Otherwise the records of orders are out of date.
    pub has_acme: bool,
}

/// The state of this server's scheduled backups.
#[derive(Clone, Copy, Debug)]
pub struct BackupState {
    /// The time of the last good backup.
    pub last_success: Option<Timestamp>,
    /// The start of the first attempt at the backup that is due; `None` if none is due.
    pub due_since: Option<Instant>,
    /// Whether the latest attempt failed.
    pub has_failed: bool,
}

impl Membership {
    /// Sets the sources of this member's report. Call it before the API server starts.
    pub(crate) fn report_on(&self, sources: Sources) {
        // A member has only one set of sources, so a second call has nothing to change.
        let _ = self.health.sources.set(sources);
    }

    /// Sets the state of the scheduled backups for this member's report.
    pub fn note_backups(&self, state: BackupState) {
        *self.health.backup.lock() = Some(state);
    }

    pub(in crate::members) async fn own_report(&self) -> Result<ServerReport, Status> {
        let sources = self.health.sources.get();
        let sources = sources.ok_or_else(|| Status::unavailable("the server is starting"))?;
        // The request of another member runs on the thread of Raft's heartbeats, which a disk must not delay.
        let dir = sources.store_dir.clone();
        let administration = sources.administration.clone();
        let measuring = tokio::task::spawn_blocking(move || {
            let is_stopping = administration.map_or(Ok(false), |machine| machine.is_stopping())?;
            std::io::Result::Ok((rustix::fs::statvfs(dir)?, is_stopping))
        });
        let measured = measuring.await.map_err(Status::internal)?;
        let (disk, is_stopping) = measured.map_err(Status::internal)?;
        let now = Timestamp::now().as_second();
        let serving_end = sources.serving.expiry().map_err(Status::internal)?;
        let member_end = sources.to_members.expiry().map_err(Status::internal)?;
        let backup = self.health.backup.lock().map(|state| Backup {
            age_seconds: state
                .last_success
                .map(|time| (now - time.as_second()).max(0).unsigned_abs()),
            overdue_seconds: state.due_since.map_or(0, |since| since.elapsed().as_secs()),
            has_failed: state.has_failed,
        });
        Ok(ServerReport {
            disk: Disk {
                available_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
                total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            },
            write_error: self.store.write_error(),
            is_stopping,
            ca_seconds_left: self.pki.ca_expiry() - now,
            certificate_seconds_left: serving_end.min(member_end) - now,
            backup,
        })
    }
}
