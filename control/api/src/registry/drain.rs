//! Delays the eviction of a pod from a cordoned node while the volumes that follow it are copied.
//!
//! ```text
//! eviction ─► DRAIN on the volume, 429 ─► the controller copies ─► DRAIN_FINALIZER on the pod ─► the next eviction succeeds
//!                                      └► no move is possible ──► DRAIN_SEEN ─────────────────┘
//! ```
//!
//! The drain's own eviction stops the pod. If the controller did, the drain's next attempt would hit a
//! replacement of the same name.

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use skiff_formats::json::{list, text};
use skiff_objects::{NodeFacts as _, PodFacts as _};
use skiff_protocol::volume::{Phase, Placement};
use skiff_resources::{
    Part,
    local_volume::{DRAIN, DRAIN_FINALIZER, placement_to_move},
};

use super::{Registry, RequestContext, Target, managed::Tracking, meta};
use crate::status::Status;

/// How long an eviction waits for the controller to react.
const CONTROLLER_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

impl Registry {
    /// Fails with 429 if the pod must keep running while a volume is copied, and with 500 if its Node, claim
    /// or volume cannot be read to tell.
    pub(super) async fn hold_for_volumes(&self, pod: &Value) -> Result<(), Status> {
        let claim_names: Vec<&str> = list(pod, "spec.volumes")
            .iter()
            .filter_map(|source| source["persistentVolumeClaim"]["claimName"].as_str())
            .collect();
        if claim_names.is_empty() {
            return Ok(());
        }
        let node = self
            .try_peek("", "nodes", "", pod.node_name())?
            .unwrap_or_default();
        if !node.is_cordoned() || meta::finalizers(pod).contains(&DRAIN_FINALIZER) {
            return Ok(());
        }
        for claim_name in claim_names {
            if let Some(claim) =
                self.try_peek("", "persistentvolumeclaims", meta::namespace(pod), claim_name)?
                && let Some(volume) =
                    self.try_peek("", "persistentvolumes", "", text(&claim, "spec.volumeName"))?
                && let Some(placement) = placement_to_move(&node, &claim, &volume)
                && self.is_leaving(&volume, placement).await?
            {
                let message = format!(
                    "Cannot evict pod until the volume of claim {claim_name} has been copied to another node."
                );
                return Err(Status::new(429, "TooManyRequests", message).retry_after(1));
            }
        }
        Ok(())
    }

    /// Tells the controller of the drain. Returns whether the volume is being copied, or may be soon.
    async fn is_leaving(&self, volume: &Value, placement: Placement) -> Result<bool, Status> {
        let resource = self.built_in("", "persistentvolumes")?;
        if let Some(drain) = volume["metadata"]["annotations"][DRAIN].as_str() {
            let is_recent = |since| Timestamp::now().duration_since(since).abs() < CONTROLLER_TIMEOUT;
            return Ok(placement
                .handover
                .is_some_and(|handover| handover.phase == Phase::Copy)
                || drain.parse().is_ok_and(is_recent));
        }
        let ctx = RequestContext::server();
        let target = Target::new(resource, "", meta::name(volume));
        self.modify(&ctx, &target, Part::Main, Tracking::Needed, |old| {
            let mut new = (**old).clone();
            new["metadata"]["annotations"][DRAIN] = meta::rfc3339(meta::now()).into();
            Ok(new)
        })
        .await?;
        Ok(true)
    }
}
