//! Allocates host ID ranges to pods with their own user namespace (`hostUsers: false`).

use std::{collections::BTreeSet, io, ops::Range, path::Path};

use parking_lot::{Mutex, MutexGuard};
use skiff_runtime::supervisor::{self, Sandbox, USERS};

use crate::supervisors;

/// IDs that neither host users nor other container managers use. Source: systemd, "Users, Groups, UIDs and
/// GIDs on systemd Systems".
const IDS: Range<u32> = 0x7000_0000..0x7ffe_0000;

/// Held until the pod's supervisor has saved the range; its state file is the authoritative record.
static ALLOCATION_LOCK: Mutex<()> = Mutex::new(());

/// Gives a sandbox a range that no other pod of this node has. Create the pod before dropping the returned
/// guard.
pub(super) fn allocate(run_dir: &Path, sandbox: &mut Sandbox) -> io::Result<MutexGuard<'static, ()>> {
    let guard = ALLOCATION_LOCK.lock();
    let pods = supervisors::pod_dirs(run_dir)?.into_iter();
    let taken = pods.map(|dir| supervisor::users(&dir));
    let first = free(&taken.collect::<io::Result<_>>()?);
    sandbox.users =
        Some(first.ok_or_else(|| io::Error::other("no free ID range is left for pod user namespaces"))?);
    Ok(guard)
}

fn free(taken: &BTreeSet<Option<u32>>) -> Option<u32> {
    IDS.step_by(USERS as usize)
        .find(|first| !taken.contains(&Some(*first)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_pods_have_an_id_in_common() {
        let mut taken = BTreeSet::from([None]);
        while let Some(first) = free(&taken) {
            assert!(
                taken
                    .last()
                    .is_none_or(|last| last.is_none_or(|last| last + USERS == first))
            );
            taken.insert(Some(first));
        }
        assert!(taken.len() > 4000 && taken.last() == Some(&Some(IDS.end - USERS)));
        taken.remove(&Some(IDS.start + USERS));
        assert_eq!(free(&taken), Some(IDS.start + USERS));
    }
}
