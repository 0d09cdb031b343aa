//! Derives a lineage for the directories of releases up to 0.3.0, which recorded none.

use skiff_protocol::volume::{Content, Lineage, Seal};

use crate::local::{Role, StoreError, Volume};

/// Returns the lineage of a copy whose label has only a seal. `epoch` is that of the volume's placement.
pub(crate) fn lineage_of_copy(seal: Seal, epoch: u64) -> Lineage {
    if seal.epoch > epoch {
        Lineage::for_old_copy_from_later_owner(seal.time)
    } else {
        Lineage::for_old_copy(seal.time)
    }
}

/// Describes the files of a volume, or of one that was set aside, whose directory records no timeline.
pub(crate) fn content_of_directory(volume: &Volume, role: Role) -> Result<Content, StoreError> {
    let seal = match volume.installed()? {
        Some(installed) => Some(installed.seal),
        None => volume.label()?.map(|label| label.seal),
    };
    let time = seal.unwrap_or_default().time;
    let lineage = match role {
        Role::Owner => Lineage::for_old_volume(),
        Role::Other => Lineage::for_old_directory(time),
    };
    Ok(Content { lineage, time })
}
