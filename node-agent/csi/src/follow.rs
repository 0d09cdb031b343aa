//! Republishes, expands and measures a volume while its pod runs.

use std::{sync::Arc, time::Duration};

use serde_json::Value;
use skiff_support::chain;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, debug, info_span};

use crate::{
    attach,
    context::{Context, Volume},
    driver::{self, QUERY_TIMEOUT},
    error::Error,
    expand,
    messages::{Capability, Stats, Unit, VolumePath},
    operation::Operation,
    request::Request,
};

/// The kubelet's period for both pods and volume statistics.
const INTERVAL: Duration = Duration::from_secs(60);
/// Limits the calls that a tenant can cause by editing a pod or a claim.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// The task that republishes, expands and measures one published target.
pub(crate) struct Follower {
    context: Arc<Context>,
    volume: Arc<Volume>,
    request: Arc<Request>,
    is_republish_due: bool,
}

/// The way in which this agent came by a published target.
#[derive(PartialEq)]
pub(crate) enum Origin {
    Published,
    Adopted,
}

impl Follower {
    /// Starts the task. An adopted target is republished at once, because the age of its tokens is unknown.
    pub fn start(
        context: &Arc<Context>,
        volume: &Arc<Volume>,
        request: &Arc<Request>,
        origin: Origin,
    ) -> AbortOnDropHandle<()> {
        let follower = Self {
            context: Arc::clone(context),
            volume: Arc::clone(volume),
            request: Arc::clone(request),
            is_republish_due: origin == Origin::Adopted,
        };
        let span = info_span!("csi_follower", handle = request.source.volume_handle);
        AbortOnDropHandle::new(tokio::spawn(follower.run().instrument(span)))
    }

    async fn run(mut self) {
        let mut refresh = self.volume.refresh.subscribe();
        let mut tick = Instant::now() + INTERVAL;
        let mut failures = 0;
        loop {
            // Boxed, so that the task is small while it waits.
            let outcome = Box::pin(self.round()).await;
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            let woken = async {
                match &outcome {
                    Ok(version) => {
                        let namespace = skiff_pod_spec::pod::namespace(&self.request.pod);
                        self.context
                            .api
                            .changed(namespace, &self.request.claim_path()?, version.as_ref()?)
                            .await?
                    }
                    Err(error) => {
                        debug!(error = chain(error), "failed to update a volume");
                        self.context.back_off(failures).await;
                    }
                }
                Some(())
            };
            let is_due = tokio::select! {
                () = sleep_until(tick) => true,
                _ = refresh.changed() => true,
                Some(()) = woken => false,
            };
            if is_due {
                self.is_republish_due = true;
                tick = Instant::now() + INTERVAL;
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Republishes, expands and measures the volume once. Returns the version of the claim, if the claim is
    /// to be watched. The volume's lock is released between the calls, so that a waiting teardown can take
    /// it.
    async fn round(&mut self) -> Result<Option<Value>, Error> {
        let mut operation = Operation::new(&self.context, &self.request).await?;
        let republished = self.republish(&mut operation).await;
        self.is_republish_due = republished.is_err();
        self.report(republished.as_ref().err(), "FailedMount", "SetUp");
        let expanded = expand::expand(&operation, &mut *self.volume.state.lock().await).await;
        let refusal = expanded.as_ref().err().filter(|error| error.code().is_some());
        self.report(refusal, "VolumeResizeFailed", "NodeExpandVolume");
        if let Err(error) = self.measure(&operation).await {
            debug!(error = chain(&error), "failed to measure a volume");
        }
        republished.and(expanded)
    }

    async fn republish(&self, operation: &mut Operation<'_>) -> Result<(), Error> {
        if !self.is_republish_due || operation.spec["requiresRepublish"] != true {
            return Ok(());
        }
        if self.request.needs_attachment(&operation.spec) {
            operation.publish_context = attach::publish_context(&self.context, &self.request).await?;
        }
        let state = self.volume.state.lock().await;
        operation.republish(&state.record).await?;
        let path = state.record.place(&self.request.target).for_agent();
        drop(state);
        operation.apply_fs_group(&path).await;
        Ok(())
    }

    async fn measure(&self, operation: &Operation<'_>) -> Result<(), Error> {
        if !operation.driver.has(Capability::Stats) {
            return Ok(());
        }
        let state = self.volume.state.lock().await;
        let message = VolumePath {
            volume_id: state.record.handle.clone(),
            path: state.record.place(&self.request.target).for_driver(),
        };
        // A query hangs with its filesystem, and must not delay the teardown.
        drop(state);
        let method = "/csi.v1.Node/NodeGetVolumeStats";
        let stats: Stats = driver::call(&operation.driver.client, method, &message, QUERY_TIMEOUT).await?;
        let find = |unit| stats.usage.iter().find(|usage| usage.unit == unit).copied();
        if let Some(bytes) = find(Unit::Bytes as i32) {
            self.request
                .hooks
                .measured(bytes, find(Unit::Inodes as i32).unwrap_or_default());
        }
        Ok(())
    }

    fn report(&self, error: Option<&Error>, reason: &str, step: &str) {
        if let Some(error) = error {
            let Request { pod, target, .. } = &*self.request;
            let message = format!(
                "MountVolume.{step} failed for volume {:?} : {}",
                target.name,
                chain(error)
            );
            self.context.node.events.warn_pod(pod, reason, message);
        }
    }
}
