//! Lets image pulls ask the table of ports who listens at a registry's address.

use std::{error::Error, fs::File, io, net::SocketAddr, path::PathBuf, sync::Arc, time::Instant};

use futures::future::BoxFuture;
use skiff_image::ListenerCheck;
use skiff_traffic::{Traffic, ports::check_saved_registry};

/// The check of the agent's own pulls.
pub(crate) struct InAgent(pub Traffic);

impl ListenerCheck for InAgent {
    fn check<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
        since: Instant,
    ) -> BoxFuture<'a, Result<(), Box<dyn Error + Send + Sync>>> {
        Box::pin(async move { Ok(self.0.check_registry(host, address, since).await?) })
    }
}

/// The check of a command's pulls, which goes by the holders that the agent has saved.
pub(crate) struct BesideAgent {
    data_dir: PathBuf,
    /// The file that a running agent keeps locked.
    lock: PathBuf,
}

impl BesideAgent {
    pub fn new(config: &crate::Config) -> Arc<Self> {
        Arc::new(Self {
            data_dir: config.data_dir.clone(),
            lock: config.run_dir.join(crate::LOCK_FILE),
        })
    }

    fn is_agent_running(&self) -> io::Result<bool> {
        match File::open(&self.lock) {
            // A lock that fails for any reason counts as held, so that the check is made.
            Ok(file) => Ok(file.try_lock_shared().is_err()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

impl ListenerCheck for BesideAgent {
    fn check<'a>(
        &'a self,
        host: &'a str,
        address: SocketAddr,
        _since: Instant,
    ) -> BoxFuture<'a, Result<(), Box<dyn Error + Send + Sync>>> {
        Box::pin(async move {
            // Without an agent, nothing of the cluster answers on this machine.
            if self.is_agent_running()? {
                check_saved_registry(&self.data_dir, host, address)?;
            }
            Ok(())
        })
    }
}
