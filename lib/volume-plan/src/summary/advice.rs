//! Puts a verdict into words. The commands, the events and the dashboard all show this text.

use jiff::Timestamp;
use skiff_protocol::volume::{Relative, SourceKind, UnknownSource};
use skiff_support::remedy;

use crate::{
    inventory::{Assessment, Inventory, Remedy, State},
    summary::{Problem, describe},
};

/// The most copies that one message names.
const MAX_NAMED: usize = 6;

/// Returns the problem of the claim `NAMESPACE/NAME` and the way out, unless the claim is healthy or only has
/// to wait.
pub fn advise(inventory: &Inventory<'_>, claim: &str, now: Timestamp) -> Option<Problem> {
    let verdict = inventory.verdict();
    let Problem { reason, mut message } = state_of(inventory, &verdict)?;
    if inventory.unknown_node(&inventory.status.owner).is_none() && verdict.state != State::Unknown {
        message.insert_str(0, "pods and backups wait, because ");
    }
    message += ".";
    if let Some(cause) = disk_error(inventory) {
        message += &format!(" The node says: {cause}.");
    }
    let own = inventory.volume();
    let mut others = Vec::from_iter(inventory.copies.iter().filter(|copy| Some(*copy) != own));
    others.sort_by_key(|copy| {
        (
            !verdict.conflicts.contains(copy),
            copy.is_unrelated,
            copy.is_given_up,
        )
    });
    if !others.is_empty() {
        let named = others.into_iter().take(MAX_NAMED).chain(own);
        let named = Vec::from_iter(named.map(|copy| describe(inventory, copy, own, now)));
        message += &format!(" The copies are {}.", named.join(", "));
    }
    message += " ";
    message += &remedy_text(inventory, &verdict, claim);
    if verdict.remedy != Remedy::Wait && is_created_again(inventory, &verdict) {
        message += ". To start empty instead, delete the claim and create it again";
    }
    Some(Problem { reason, message })
}

/// Whether a claim that no pod has used takes the place of one that a restore of the cluster has removed.
fn is_created_again(inventory: &Inventory<'_>, verdict: &Assessment<'_>) -> bool {
    let status = inventory.status;
    status.is_unused && verdict.conflicts.iter().any(|copy| copy.is_from_gap(status))
}

/// Returns the problem that a verdict means, without the copies and the way out.
pub fn state_of(inventory: &Inventory<'_>, verdict: &Assessment<'_>) -> Option<Problem> {
    let status = inventory.status;
    let owner = &status.owner;
    let message = match (verdict.state, inventory.unknown_node(owner)) {
        (State::Healthy, _) => return None,
        (State::Unknown, _) if verdict.remedy == Remedy::Wait => return None,
        (State::Lost | State::Unknown, Some(source)) => {
            format!("its data is on {owner}, which {}", source.cause)
        }
        (State::Unknown, None) => format!("its data may be on a disk that {owner} has not mounted"),
        (State::Lost, None) if is_created_again(inventory, verdict) => {
            "it is new and empty, and its name had data until the cluster was restored".into()
        }
        (State::Lost, None) => format!("its data is missing on {owner}"),
        (State::Behind | State::Disputed, _) => {
            format!("another copy has writes that the one on {owner} lacks")
        }
    };
    let reason = match verdict.state {
        State::Lost => "VolumeMissing",
        State::Behind | State::Disputed => "VolumeDisputed",
        State::Healthy | State::Unknown => "VolumeNodeDown",
    };
    Some(Problem { reason, message })
}

/// Returns the reason why the owner cannot read its disk. It names the cure for a disk that was replaced.
fn disk_error<'a>(inventory: &Inventory<'a>) -> Option<&'a str> {
    let status = inventory.status;
    if status.is_owner_deleted {
        return None;
    }
    let mut sources = status.owner_report()?.unknown.iter();
    let own = sources.find(|source| source.kind == SourceKind::Node)?;
    Some(&own.cause)
}

/// Returns the sentences of a remedy. Of several ways, the one that loses least comes first.
fn remedy_text(inventory: &Inventory<'_>, verdict: &Assessment<'_>, claim: &str) -> String {
    let status = inventory.status;
    let recover = remedy!("volume recover {claim}");
    let choose = remedy!("volume recover {claim} --from COPY");
    let absent = inventory.unknown.iter().filter(|source| {
        let is_deleted =
            source.kind == SourceKind::Node && source.name == status.owner && status.is_owner_deleted;
        !is_deleted
    });
    let absent = Vec::from_iter(absent.map(describe_return)).join(", ");
    let (first, repair) = if disk_error(inventory).is_some() {
        ("Repair that first if you can. ".into(), "repair that, or ".into())
    } else if absent.is_empty() {
        (String::new(), String::new())
    } else {
        (format!("If you can, first {absent}. "), format!("{absent}, or "))
    };
    match &verdict.remedy {
        Remedy::None | Remedy::Wait => "The nodes are still looking for copies".into(),
        Remedy::Recover(newest) => format!(
            "{first}{recover} takes the newest, {}. Choose another with {choose}",
            newest.name()
        ),
        Remedy::Choose(_) => format!("{first}Choose one, and the others are kept, with {choose}"),
        Remedy::Reach => format!("No other copy can take its place, so {absent}"),
        Remedy::Resume => format!("{first}{recover} starts its unfinished restore again on another node"),
        Remedy::ProvideNode => {
            format!(
                "No node can restore a backup now, so {repair}provide a node that is ready and schedulable. Then \
                 run {recover}"
            )
        }
        Remedy::Look => format!("{} looks for its backups", remedy!("volume status {claim}")),
        Remedy::Recreate if status.placement.is_snapshot => {
            "It has no other copy, so delete its claim".into()
        }
        Remedy::Recreate => {
            let ways = status.relatives.iter().take(MAX_NAMED);
            match Vec::from_iter(ways.map(|relative| describe_relative(relative, claim))) {
                ways if ways.is_empty() => {
                    "It has no backup and no other copy. Import an export on its node, or delete \
                                            the claim and create it again"
                        .into()
                }
                ways => format!(
                    "It has no backup and no other copy, but there is {}",
                    ways.join("; and ")
                ),
            }
        }
    }
}

fn describe_return(UnknownSource { kind, name, .. }: &UnknownSource) -> String {
    match kind {
        SourceKind::Node => format!("bring back node {name} with its disks"),
        SourceKind::Directory => format!("mount {name}"),
        SourceKind::Repository => format!("make repository {name} readable"),
    }
}

/// Returns a clause that names a source, and says why it could not be asked.
pub fn describe_unknown(UnknownSource { kind, name, cause }: &UnknownSource) -> String {
    match kind {
        SourceKind::Node => format!("node {name} {cause}"),
        SourceKind::Directory => cause.clone(),
        SourceKind::Repository => format!("repository {name} cannot be read: {cause}"),
    }
}

/// Names a relative of the claim `NAMESPACE/NAME`, and says how the claim gets its data.
pub fn describe_relative(relative: &Relative, claim: &str) -> String {
    let (namespace, name) = claim.split_once('/').unwrap_or_default();
    match relative {
        Relative::Snapshot(snapshot) => format!(
            "the snapshot {snapshot}: to use it, delete the claim and run {}",
            remedy!("volume clone {namespace}/{snapshot} {name}")
        ),
        Relative::Backup(backup) => format!(
            "the backup that it was restored from: to use it, delete the claim and run {}",
            remedy!("volume restore {namespace}/{backup} --to {name}")
        ),
        Relative::Volume { name, node } => format!(
            "{name} on {node}, an earlier volume of this claim's name: there, `skiff volume list` shows its \
             directories, and `skiff volume export` saves one for `skiff volume import`"
        ),
    }
}
