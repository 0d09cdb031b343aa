//! The new process's side of a restart.

use std::{os::unix::net, path::Path, time::Duration};

use skiff_netns_proxy::{
    Handover,
    succession::{self, Phase, sockets},
};
use tokio::{net::UnixStream, time::timeout};
use tracing::{info, warn};

use super::channel;
use crate::Stage;

/// How long the other parts may take to load once the Services have, and so the API answers.
const LOAD_TIMEOUT: Duration = Duration::from_secs(15);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long inherited sockets stay open after the takeover, because pods' host ports may be claimed a little
/// later.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// A retired process that serves until this one has loaded.
pub(crate) struct Predecessor(net::UnixStream);

impl Predecessor {
    /// Inherits the sockets of the process that waits in `dir`, if one does. Blocks.
    pub fn find(
        dir: &Path,
        handover: &mut Handover,
        reached: &dyn Fn(Stage) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<Self>> {
        let (connection, passed) = match channel::connect(dir) {
            Ok(Some(connected)) => connected,
            Ok(None) => return Ok(None),
            Err(error) => {
                warn!(%error, "failed to get the sockets of the previous process; ending it to free the ports");
                return reached(Stage::Alone).map(|()| None);
            }
        };
        info!(
            sockets = passed.len(),
            "the previous process serves until this one has loaded"
        );
        handover.inherit(passed);
        succession::enter(Phase::Loading);
        Ok(Some(Self(connection)))
    }

    /// Begins to serve when no part is [loading](succession::loading) any more, or the predecessor is gone.
    #[tracing::instrument(name = "takeover", skip_all)]
    pub async fn replace(self) {
        // A failure closes the connection, and the predecessor then stops at its own timeout.
        if let Ok(mut connection) = UnixStream::from_std(self.0) {
            tokio::select! {
                () = loaded() => {}
                () = channel::stopped(&mut connection) => {}
            }
            channel::report_loaded(&mut connection).await;
            let _ = timeout(STOP_TIMEOUT, channel::stopped(&mut connection)).await;
        }
        succession::enter(Phase::Serving);
        info!("took over from the previous process");
        tokio::time::sleep(CLAIM_TIMEOUT).await;
        sockets::close_unclaimed();
    }
}

async fn loaded() {
    let mut parts = succession::loading_parts();
    let _ = parts
        .wait_for(|parts| !parts.contains(&skiff_traffic::SERVICES))
        .await;
    let is_late = timeout(LOAD_TIMEOUT, parts.wait_for(Vec::is_empty))
        .await
        .is_err();
    if is_late {
        warn!(parts = ?*parts.borrow(), "taking over before all parts have loaded");
    }
}
