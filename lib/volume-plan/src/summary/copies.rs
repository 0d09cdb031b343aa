//! Describes a volume's copies to a user who has to choose one.

use jiff::Timestamp;
use serde::Serialize;
use skiff_protocol::volume::{CopyKind, Id, Status, Task};

use crate::{
    inventory::{Candidate, Inventory, backup_id},
    summary::{Problem, age},
};

/// How a copy compares with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Relation {
    /// Both have the same data.
    Same,
    /// The other copy has all writes of this one.
    Earlier,
    /// This copy has all writes of the other, and may have more.
    Later,
    /// Each may have writes that the other lacks.
    Diverged,
    /// The records of the two copies do not show how they compare.
    Unknown,
}

impl Relation {
    /// Compares `one` with `other`.
    pub fn between(one: &Candidate, other: &Candidate) -> Self {
        let continuations = (one.continues(other), other.continues(one));
        let one = &one.lineage;
        let other = &other.lineage;
        match continuations {
            _ if one.is_unverified() || other.is_unverified() => Self::Unknown,
            (true, true) => Self::Same,
            (true, false) => Self::Later,
            (false, true) => Self::Earlier,
            _ if one.is_far_ahead_of(other) || other.is_far_ahead_of(one) => Self::Unknown,
            _ => Self::Diverged,
        }
    }

    /// Returns the words that stand before the other copy's name, such as `earlier than`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Same => "the same as",
            Self::Earlier => "earlier than",
            Self::Later => "later than",
            Self::Diverged => "diverged from",
            Self::Unknown => "not comparable with",
        }
    }
}

/// A copy that is neither the volume, nor kept up to date, nor an ordinary backup.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OtherCopy {
    /// The value of `skiff volume recover --from` that chooses this copy.
    pub name: String,
    /// The purpose of the copy.
    pub kind: CopyKind,
    /// The copy has every write before this time.
    pub time: Timestamp,
    /// How the copy compares with the volume.
    pub relation: Relation,
    /// The other fields as one text for people.
    #[serde(skip)]
    pub description: String,
}

/// Returns a candidate's name, kind and age, and how it compares with `other`.
pub fn describe(
    inventory: &Inventory<'_>,
    candidate: &Candidate,
    other: Option<&Candidate>,
    now: Timestamp,
) -> String {
    let status = inventory.status;
    let mut kind = String::from(match candidate.kind {
        CopyKind::Volume if inventory.is_volume(candidate) => "the volume",
        CopyKind::Volume => "an unassigned volume",
        CopyKind::Incoming => "the copy of a move",
        CopyKind::Standby => "a standby copy",
        CopyKind::Aside if candidate.predecessor().is_some() => "a directory",
        CopyKind::Aside => "a copy that was set aside",
        CopyKind::Backup => "a backup",
    });
    if let Some(volume) = candidate.predecessor() {
        let relation = if candidate.is_from_gap(status) {
            "which had this claim's name until the cluster was restored"
        } else if candidate.is_of_later_volume(status) {
            "a later volume of this claim's name"
        } else {
            "another volume of this claim's name"
        };
        kind += &format!(" of {volume}, {relation}");
    }
    let repository = inventory.repository_of(candidate);
    if candidate.kind == CopyKind::Backup
        && Some(repository) != status.placement.settings.backup_repository.as_deref()
    {
        kind += &format!(", in repository {repository}");
    }
    let age = match (candidate.kind, age(candidate.time, now)) {
        _ if candidate.time == Timestamp::UNIX_EPOCH => "of unknown age".into(),
        // Pods may have written to a volume, or to a copy that was set aside, since its time was recorded.
        (CopyKind::Volume | CopyKind::Aside, age) => format!("at most {age} old"),
        (_, age) => format!("{age} old"),
    };
    let mut text = format!("{} ({kind}, {age}", candidate.name());
    if candidate.is_given_up {
        text += ", given up";
    }
    let is_live_volume = |copy| inventory.is_volume(copy) && !inventory.verdict().stops_pods();
    if let Some(source) = inventory.unknown_node(&candidate.node) {
        text += &format!(", on a node that {}", source.cause);
    } else if is_live_volume(candidate) {
        // The reported lineage of a volume in use can lag behind that of its latest copy, so a comparison
        // would call the volume earlier.
        text += ", with the latest writes of its pods";
    } else if let Some(other) = other.filter(|other| *other != candidate) {
        let is_lagging = candidate.lineage.incarnation == other.lineage.incarnation
            && candidate.continues(other)
            && is_live_volume(other);
        text += &if is_lagging {
            format!(", taken from {}, which may have later writes", other.name())
        } else {
            format!(
                ", {} {}",
                Relation::between(candidate, other).words(),
                other.name()
            )
        };
    }
    text + ")"
}

/// Returns the copies that a user should know of, besides the standby copies and the backups that the volume
/// continues.
pub(crate) fn other_copies(inventory: &Inventory<'_>, now: Timestamp) -> Vec<OtherCopy> {
    let status = inventory.status;
    let own = inventory.volume();
    let last_backup = status.last_backup().map(|backup| backup_id(&backup.snapshot));
    let is_other = |other: &&Candidate| match other.kind {
        _ if inventory.is_volume(other) || status.placement.is_replacing() => false,
        _ if status.is_disputed() => true,
        CopyKind::Volume | CopyKind::Aside => true,
        CopyKind::Backup if other.is_given_up => true,
        CopyKind::Backup => Some(other.id) != last_backup && !inventory.is_continued(other),
        CopyKind::Incoming | CopyKind::Standby => !is_assigned(status, other.id),
    };
    let summarize = |other: &Candidate| OtherCopy {
        name: other.name(),
        kind: other.kind,
        time: other.time,
        relation: own.map_or(Relation::Unknown, |own| Relation::between(other, own)),
        description: describe(inventory, other, own, now),
    };
    inventory.copies.iter().filter(is_other).map(summarize).collect()
}

fn is_assigned(status: &Status, copy: Id) -> bool {
    let placement = &status.placement;
    placement.order(Task::Handover) == Some(copy)
        || placement.standbys.iter().any(|standby| standby.id == copy)
        || placement.retired.iter().any(|retired| retired.id == copy)
}

/// Returns the problem of a volume whose copies lack the files below a mount point.
pub fn left_out(status: &Status) -> Option<Problem> {
    let path = status.owner_report()?.left_out.as_ref()?;
    let message = format!(
        "{path} is a mount point, and its files are left out of backups and copies; move them into the volume"
    );
    Some(Problem {
        reason: "MountLeftOut",
        message,
    })
}
