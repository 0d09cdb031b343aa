//! Describes a volume's copies to a user who has to choose one.

use jiff::Timestamp;
use serde::Serialize;
use skiff_protocol::volume::{Candidate, CopyKind, Id, Status};

use crate::summary::{Problem, age};

/// The most copies that one message names.
const MAX_NAMED: usize = 6;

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
    pub fn of(one: &Candidate, other: &Candidate) -> Self {
        let (continuations, one, other) = (
            (one.continues(other), other.continues(one)),
            &one.lineage,
            &other.lineage,
        );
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
pub fn describe(status: &Status, candidate: &Candidate, other: Option<&Candidate>, now: Timestamp) -> String {
    let kind = match candidate.kind {
        CopyKind::Volume if status.is_volume(candidate) => "the volume",
        CopyKind::Volume => "an unassigned volume",
        CopyKind::Incoming => "the copy of a move",
        CopyKind::Standby => "a standby copy",
        CopyKind::Aside => "a copy that was set aside",
        CopyKind::Backup => "a backup",
    };
    let age = match (candidate.kind, age(candidate.time, now)) {
        _ if candidate.time == Timestamp::UNIX_EPOCH => "of unknown age".into(),
        // Pods may have written to a volume, or to a copy that was set aside, since its time was recorded.
        (CopyKind::Volume | CopyKind::Aside, age) => format!("at most {age} old"),
        (_, age) => format!("{age} old"),
    };
    let mut text = format!("{} ({kind}, {age}", candidate.name());
    if status.is_unreadable(&candidate.node) {
        text += ", on a disk that its node cannot read";
    } else if status.down.contains(&candidate.node) {
        text += ", on a node that is not ready";
    } else if status.is_volume(candidate) && status.is_intact() {
        // The reported lineage of a volume in use can lag behind that of its latest copy, so a comparison would call the volume earlier.
        text += ", with the latest writes of its pods";
    } else if let Some(other) = other.filter(|other| *other != candidate) {
        text += &format!(", {} {}", Relation::of(candidate, other).words(), other.name());
    }
    text + ")"
}

/// Returns the copies that a user should know of, besides the standby copies and the backups that the volume continues.
pub(crate) fn other_copies(status: &Status, now: Timestamp) -> Vec<OtherCopy> {
    let candidates = status.candidates();
    let own = candidates.iter().find(|candidate| status.is_volume(candidate));
    let last_backup = status
        .last_backup()
        .map(|backup| Candidate::of_backup(&backup.snapshot, None, backup.time).id);
    let is_other = |other: &&Candidate| match other.kind {
        _ if status.is_volume(other) || status.placement.is_replacing() => false,
        _ if status.is_disputed() => true,
        CopyKind::Volume | CopyKind::Aside => true,
        CopyKind::Backup => Some(other.id) != last_backup || status.placement.abandoned.contains(&other.id),
        CopyKind::Incoming | CopyKind::Standby => !is_assigned(status, other.id),
    };
    let summarize = |other: &Candidate| OtherCopy {
        name: other.name(),
        kind: other.kind,
        time: other.time,
        relation: own.map_or(Relation::Unknown, |own| Relation::of(other, own)),
        description: describe(status, other, own, now),
    };
    candidates.iter().filter(is_other).map(summarize).collect()
}

fn is_assigned(status: &Status, copy: Id) -> bool {
    let placement = &status.placement;
    placement
        .handover
        .as_ref()
        .is_some_and(|handover| handover.id == copy)
        || placement.standbys.iter().any(|standby| standby.id == copy)
        || placement.retired.iter().any(|retired| retired.id == copy)
}

/// Returns the problem of a volume whose pods wait for a choice. Of its remedies, the one that loses least comes first.
pub fn dispute(status: &Status, claim: &str, now: Timestamp) -> Option<Problem> {
    if !status.is_disputed() {
        return None;
    }
    let (candidates, rivals) = (status.candidates(), status.rivals(status.lineage().as_ref()));
    let own = candidates.iter().find(|candidate| status.is_volume(candidate));
    let (reason, cause) = match own {
        Some(_) => (
            "VolumeDisputed",
            format!("another copy has writes that the one on {} lacks", status.owner),
        ),
        None => (
            "VolumeMissing",
            format!("its data is missing on {}", status.owner),
        ),
    };
    let named = Vec::from_iter(
        rivals
            .iter()
            .take(MAX_NAMED)
            .chain(own)
            .map(|copy| describe(status, copy, own, now)),
    );
    let is_complete = rivals.iter().all(|rival| !status.down.contains(&rival.node));
    let remedy = match status.newest(&candidates) {
        _ if !is_complete => "Start the nodes that are not ready, or choose a copy with".into(),
        Some(newest) => format!(
            "`skiff volume recover {claim}` takes the newest, {}. Choose another with",
            newest.name()
        ),
        None => "Choose one, and the others are kept, with".into(),
    };
    let message = format!(
        "pods and backups wait, because {cause}. The copies are {}. {remedy} `skiff volume recover {claim} --from COPY`",
        named.join(", ")
    );
    Some(Problem { reason, message })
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
