//! The garbage collector's decision about one object.

use super::graph::{Subgraph, Uid};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    Exists,
    /// The owner is in foreground deletion.
    WaitsForDependents,
    /// The API says that it does not exist.
    Gone,
    /// The owner's kind or version is unknown, or its scope does not fit the reference. The dependent is left
    /// alone.
    Unknown,
}

/// The next step for one object.
#[derive(Debug, PartialEq, Eq)]
pub enum Decision {
    Nothing,
    /// Queue these objects.
    Enqueue(Vec<Uid>),
    /// Delete it, with this propagation.
    Delete(&'static str),
    /// Remove the references to these owners.
    DropOwners(Vec<Uid>),
    /// Remove the references of these to it, then its `orphan` finalizer.
    Orphan(Vec<Uid>),
    /// Remove its `foregroundDeletion` finalizer.
    Finish,
}

/// Decides the next step. `owners` has one state per owner reference, and is not needed for an object that is
/// being deleted.
pub fn decide(subgraph: &Subgraph, owners: &[OwnerState]) -> Decision {
    let entry = &subgraph.entry;
    if entry.deleting {
        if entry.orphan {
            return Decision::Orphan(subgraph.dependents.iter().map(|d| d.uid.clone()).collect());
        }
        if entry.foreground {
            let blocking = subgraph.dependents.iter().filter(|d| d.blocks);
            let blocking: Vec<Uid> = blocking.map(|d| d.uid.clone()).collect();
            return if blocking.is_empty() {
                Decision::Finish
            } else {
                Decision::Enqueue(blocking)
            };
        }
        return Decision::Nothing;
    }
    if owners.is_empty() {
        return Decision::Nothing;
    }
    let keeps = |s: &OwnerState| matches!(s, OwnerState::Exists | OwnerState::Unknown);
    let waits = owners.contains(&OwnerState::WaitsForDependents);
    if owners.iter().any(keeps) {
        // One live owner keeps the object; the references to the others are removed.
        let gone = entry.owners.iter().zip(owners).filter(|(_, s)| !keeps(s));
        let gone: Vec<Uid> = gone.map(|(o, _)| o.uid.clone()).collect();
        return if gone.is_empty() {
            Decision::Nothing
        } else {
            Decision::DropOwners(gone)
        };
    }
    if waits && !subgraph.dependents.is_empty() {
        return Decision::Delete("Foreground");
    }
    // The object's own finalizers choose the propagation policy.
    Decision::Delete(if entry.orphan {
        "Orphan"
    } else if entry.foreground {
        "Foreground"
    } else {
        "Background"
    })
}
