//! Which ids of the host the users of a pod are that are not to be the host's own (`hostUsers: false`).

use std::{collections::BTreeSet, io, ops::Range, path::Path};

use parking_lot::{Mutex, MutexGuard};
use skiff_runtime::supervisor::{self, Sandbox, USERS};

use crate::supervisors;

/// Ids that no user of the host has and that nobody else gives to containers. Source: systemd, "Users, Groups, UIDs and GIDs on systemd
/// Systems".
const IDS: Range<u32> = 0x7000_0000..0x7ffe_0000;

/// Held until the pod's supervisor has written down what was chosen, which is what counts.
static CHOOSING: Mutex<()> = Mutex::new(());

/// Gives a sandbox ids that no other pod of this node has. The pod is to be made before what is returned is dropped.
pub(super) fn choose(run_dir: &Path, sandbox: &mut Sandbox) -> io::Result<MutexGuard<'static, ()>> {
    let choosing = CHOOSING.lock();
    let pods = supervisors::all(run_dir).into_iter();
    let taken = pods.map(|(dir, _)| supervisor::users(&dir));
    let first = free(&taken.collect::<io::Result<_>>()?);
    sandbox.users =
        Some(first.ok_or_else(|| io::Error::other("no free ID range is left for pod user namespaces"))?);
    Ok(choosing)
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
