//! Reads the incoming copies that release 0.3.0 has left, whose labels have no lineage.

use skiff_protocol::volume::Lineage;

/// Returns the lineage of data that an owner has sent without one. That owner has sent the whole volume, so
/// the data continues all copies of earlier releases, whatever the clocks of the earlier owners said.
pub(crate) fn lineage_of_sent_volume() -> Lineage {
    Lineage::for_old_volume()
}
