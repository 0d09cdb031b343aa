//! Code that exists only for the transfers of release 0.3.0, whose offers have no lineage.

use skiff_protocol::volume::Lineage;

/// Returns the lineage of data that an owner has sent without one. That owner has sent the whole volume, so
/// the data continues all copies of earlier releases, whatever the clocks of the earlier owners said.
pub(crate) fn lineage_of_sent_volume() -> Lineage {
    Lineage::of_old_volume()
}
