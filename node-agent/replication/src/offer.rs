//! The request by which an owner sends data: `POST /volumes/1`, with an [`Offer`] in a header.
//!
//! | status | meaning |
//! | --- | --- |
//! | 200 | the two bodies carry a pass of `skiff-mirror` |
//! | 204 | the copy is complete already |
//! | 422 | refused for good |
//! | other | refused for now |

use serde::{Deserialize, Serialize};
use skiff_protocol::volume::{Id, Lineage, Seal};
use skiff_volume::local::Label;

pub(crate) const SUBJECT: &str = "volumes";
pub(crate) const PATH: &str = "/volumes/1";
pub(crate) const HEADER: &str = "skiff-offer";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The incoming or standby copy.
    pub id: Id,
    /// The epoch that the sender knows.
    pub epoch: u64,
    /// The time of the data, if this pass completes the copy.
    pub time: Option<jiff::Timestamp>,
    /// The lineage of the data, if this pass completes the copy.
    pub lineage: Option<Lineage>,
}

impl Offer {
    /// Returns the label of the complete copy.
    pub fn label(&self) -> Option<Label> {
        let seal = Seal {
            epoch: self.epoch,
            time: self.time?,
        };
        Some(Label {
            seal,
            lineage: self.lineage.clone(),
        })
    }
}
