//! Keeps a restore from undoing a rotation of keys, which would make revoked credentials valid again.
//!
//! The backup is compared with what this machine has kept: the data directory, those of its other local
//! nodes, and every state that `skiff server reset` has set aside. None of them is changed.
//!
//! | source | is known to be of the backup's cluster by | if it is later |
//! | --- | --- | --- |
//! | `pki`; in a new directory, those of the user's other clusters | a common CA, or the former keys of Secrets | its keys are used |
//! | a kubeconfig | a common CA, or a `pki` with the same CA | the backup's rotation is finished, or the user is asked |

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use skiff_control::pki::{self, Authorities, Keys, Pki};
use skiff_support::{absence, remedy};

use crate::{
    paths::{Paths, named, names, read_if_present},
    topology::Node,
};

/// The result of [`keep_newer_keys`].
pub struct Outcome {
    /// The source of a rotation that the backup lacked, and that its keys now have.
    pub kept: Option<PathBuf>,
    /// The reason why the keys may still be revoked ones, with the commands that replace them.
    pub doubt: Option<String>,
}

/// Brings the backup's verified keys in the directory `keys` to the latest stage that this machine has. They
/// still decrypt the backup's Secrets. `scratch` is a directory for temporary files.
pub fn keep_newer_keys(paths: &Paths, keys: &Path, scratch: &Path) -> Result<Outcome> {
    let mut findings = Findings::default();
    let own = states(paths, &mut findings.unreadable);
    let mut kept = adopt_newest(&own, keys, scratch)?;
    // A backup that is restored under a new name has its original beside it. In a directory with keys of its
    // own, the other clusters are copies at best, whose rotations its nodes have not seen.
    if own
        .iter()
        .all(|state| matches!(Authorities::read(&state.pki()), Ok(None)))
    {
        kept = adopt_newest(&states_of_other_clusters(paths), keys, scratch)?;
    }

    findings.compare(&own, keys, &authorities(keys)?);
    let pki = Pki::open(keys)?;
    if let Some(source) = findings.finished.take() {
        pki.adopt(&pki.settled())?;
        kept = Some(source);
    }
    let doubt = findings.doubt(pki.stage().is_settled);
    Ok(Outcome { kept, doubt })
}

/// Returns the latest keys of the cluster's servers on this machine. A server that was down may have missed a
/// rotation.
pub fn latest_keys(cluster: &Paths) -> Result<Pki> {
    let mut latest = (stage(&authorities(&cluster.pki())?), cluster.pki());
    for dir in Node::others(cluster).iter().map(|node| node.paths.pki()) {
        if let Some(found) = Authorities::read(&dir)?
            && stage(&found) > latest.0
        {
            latest = (stage(&found), dir);
        }
    }
    Ok(Pki::open(&latest.1)?)
}

/// Returns the current and the former states of a cluster's local nodes, each node's oldest first.
fn states(cluster: &Paths, unreadable: &mut Vec<String>) -> Vec<Paths> {
    let mut dirs = Vec::new();
    for node in Node::all(cluster) {
        let old = node.paths.data.join(names::RESET);
        match list(&old) {
            Ok(found) => dirs.extend(found.into_iter().filter(|path| !path.is_file())),
            Err(error) => unreadable.push(format!("read {old:?}: {error}")),
        }
        dirs.push(node.paths.data);
    }
    // A directory of a reset has the layout of a data directory.
    Vec::from_iter(dirs.into_iter().map(|dir| Paths::new(dir, cluster.run.clone())))
}

/// Returns the states of the user's other clusters. One that cannot be read says nothing about this cluster.
fn states_of_other_clusters(paths: &Paths) -> Vec<Paths> {
    let others = named::all_data_dirs(paths.base()).filter(|data| *data != paths.data);
    Vec::from_iter(others.flat_map(|data| states(&Paths::new(data, paths.run.clone()), &mut Vec::new())))
}

fn authorities(keys: &Path) -> Result<Authorities> {
    Authorities::read(keys)?.with_context(|| format!("{keys:?} has no CA"))
}

/// Returns a value that grows with each step of a rotation.
fn stage(authorities: &Authorities) -> (u64, bool) {
    (authorities.generation(), authorities.is_settled())
}

/// Whether the CAs `found` in the directory `dir` stem from `own`, those of `keys`, if that is known.
fn stems_from(found: &Authorities, dir: &Path, own: &Authorities, keys: &Path) -> Option<bool> {
    is_related(found, own).or_else(|| pki::descends_from(dir, keys))
}

/// Replaces `keys` with the latest usable keys that stem from them, and returns the directory of those.
/// Damaged keys are passed over, and [`Findings::compare`] reports them.
fn adopt_newest(states: &[Paths], keys: &Path, scratch: &Path) -> Result<Option<PathBuf>> {
    let own = authorities(keys)?;
    let mut later = Vec::new();
    for dir in states.iter().map(Paths::pki) {
        if let Ok(Some(found)) = Authorities::read(&dir)
            && stage(&found) > stage(&own)
            && stems_from(&found, &dir, &own, keys) == Some(true)
        {
            later.push((stage(&found), dir));
        }
    }
    later.sort_by_key(|(stage, _)| *stage);
    let earlier = Pki::open(keys)?.keys()?;
    for (_, dir) in later.into_iter().rev() {
        if let Some(newer) = read_keys(&dir, scratch)
            .ok()
            .and_then(|newer| newer.succeeding(&earlier))
        {
            newer.install(keys)?;
            return Ok(Some(dir));
        }
    }
    Ok(None)
}

/// Reads a copy of a directory of keys, because opening one creates the files that it lacks.
fn read_keys(dir: &Path, scratch: &Path) -> Result<Keys> {
    let temporary = skiff_support::Temporary::dir(scratch)?;
    // `Pki::open` locks its directory, so that cannot be the temporary one, which is locked already.
    let copy = temporary.path().join("pki");
    std::fs::create_dir(&copy)?;
    copy_tree(dir, &copy)?;
    Ok(Pki::open(&copy)?.keys()?)
}

/// The signs of keys that are later than the ones to restore. Each path is a source that shows the finding.
#[derive(Default)]
struct Findings {
    /// The backup's cluster has later keys.
    rotated: Option<PathBuf>,
    /// Later keys exist, but they may be those of another cluster.
    maybe_rotated: Option<PathBuf>,
    /// The rotation that was under way has been finished.
    finished: Option<PathBuf>,
    /// The reasons for which sources could not be read.
    unreadable: Vec<String>,
}

impl Findings {
    /// Compares the states of this machine with `own`, the CAs of the directory `keys`.
    fn compare(&mut self, states: &[Paths], keys: &Path, own: &Authorities) {
        let mut seen = Vec::new();
        for dir in states.iter().map(Paths::pki) {
            match Authorities::read(&dir) {
                Ok(Some(found)) => {
                    let is_ours = stems_from(&found, &dir, own, keys);
                    self.note(&found, own, is_ours, dir);
                    seen.extend(is_ours.map(|is_ours| (found, is_ours)));
                }
                Ok(None) => {}
                Err(error) => self.unreadable.push(skiff_support::chain(&error)),
            }
        }
        for file in states
            .iter()
            .flat_map(|state| [state.node_kubeconfig(), state.admin_kubeconfig()])
        {
            match kubeconfig_authorities(&file) {
                Ok(Some(found)) => {
                    let known = seen
                        .iter()
                        .find(|(other, _)| is_related(&found, other) == Some(true));
                    let is_ours = is_related(&found, own).or(known.map(|(_, is_ours)| *is_ours));
                    self.note(&found, own, is_ours, file);
                }
                Ok(None) => {}
                Err(error) => self.unreadable.push(format!("{error:#}")),
            }
        }
    }

    /// Compares the CAs of `source`. `is_ours` says whether they stem from `own`, if that is known.
    fn note(&mut self, found: &Authorities, own: &Authorities, is_ours: Option<bool>, source: PathBuf) {
        let is_later = found.generation() > own.generation();
        let finding = match is_ours {
            Some(true) if is_later => &mut self.rotated,
            Some(true) if stage(found) > stage(own) => &mut self.finished,
            None if is_later => &mut self.maybe_rotated,
            _ => return,
        };
        finding.get_or_insert(source);
    }

    /// Words the doubt. `is_settled` says that the keys to restore have no rotation under way.
    fn doubt(&self, is_settled: bool) -> Option<String> {
        let reason = if let Some(source) = &self.rotated {
            format!(
                "this restore undoes a rotation of the cluster's keys: {source:?} shows newer ones, but this \
                 machine has no usable copy of them"
            )
        } else if let Some(source) = &self.maybe_rotated {
            format!(
                "this restore may undo a rotation of keys: {source:?} shows a later generation than the \
                 backup, though it may be of another cluster"
            )
        } else if !self.unreadable.is_empty() {
            format!(
                "cannot tell whether this restore undoes a rotation of keys: {}",
                self.unreadable.join("; ")
            )
        } else {
            return None;
        };
        let start = format!("\n  {}", remedy!("server rotate-keys").line());
        let finish = format!("\n  {}", remedy!("server rotate-keys --finish").line());
        // A rotation cannot start before the previous one is finished.
        let pending = if is_settled { "" } else { &finish };
        Some(format!(
            "{reason}. Kubeconfigs and tokens that a later rotation has revoked are valid again until you start \
             the server and run (docs/guides/backup.md):{pending}{start}{finish}"
        ))
    }
}

/// Whether two sets of CAs have the same history. Returns `None` if they have no generation in common.
fn is_related(one: &Authorities, other: &Authorities) -> Option<bool> {
    let generation = one.generation().min(other.generation());
    Some(one.pin(generation)? == other.pin(generation)?)
}

/// Returns the CAs of a kubeconfig's first cluster; `None` if there is no such file.
fn kubeconfig_authorities(file: &Path) -> Result<Option<Authorities>> {
    let Some(text) = read_if_present(file)? else {
        return Ok(None);
    };
    // The parser's error is dropped, because it may quote a private key.
    let parse = || {
        let config = kube::config::Kubeconfig::from_yaml(&text).ok()?;
        let cluster = config.clusters.into_iter().next()?.cluster?;
        let data = cluster.certificate_authority_data?;
        Authorities::parse(str::from_utf8(&BASE64_STANDARD.decode(data).ok()?).ok()?)
    };
    let found = parse().with_context(|| format!("{file:?} has no valid CA certificate"))?;
    Ok(Some(found))
}

/// Returns the sorted entries of a directory; none if it does not exist.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = absence::list(dir)?;
    found.sort();
    Ok(found)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    for entry in from.read_dir()? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let found = source.metadata()?;
        if found.is_dir() {
            fs::create_dir(&target)?;
            copy_tree(&source, &target)?;
        } else if found.is_file() {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use skiff_control::pki::ServerEndpoint;

    use super::*;

    const UNDOES: &str = "this restore undoes";
    const MAY_UNDO: &str = "this restore may undo";
    const CANNOT_TELL: &str = "cannot tell";

    /// A machine with a server, whose keys are rotated as a running server rotates them.
    struct Machine {
        paths: Paths,
        _dir: tempfile::TempDir,
    }

    impl Machine {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let paths = Paths::new(dir.path().into(), dir.path().join("run"));
            let machine = Self { paths, _dir: dir };
            machine.pki();
            fs::write(
                machine.paths.pki().join("secrets.key"),
                rand::random::<[u8; 32]>(),
            )
            .unwrap();
            machine
        }

        fn pki(&self) -> Pki {
            Pki::open(&self.paths.pki()).unwrap()
        }

        fn start_rotation(&self) {
            let pki = self.pki();
            assert!(pki.adopt(&pki.renewed(SystemTime::now()).unwrap()).unwrap());
            // The API server replaces these two files.
            let [current, former] = ["secrets.key", "former-secrets.keys"].map(|name| pki.dir().join(name));
            let keys = [&current, &former].map(|file| fs::read(file).unwrap_or_default());
            fs::write(former, keys.concat()).unwrap();
            fs::write(current, rand::random::<[u8; 32]>()).unwrap();
        }

        fn finish_rotation(&self) {
            let pki = self.pki();
            assert!(pki.adopt(&pki.settled()).unwrap());
        }

        fn rotate(&self) {
            self.start_rotation();
            self.finish_rotation();
        }

        fn write_node_kubeconfig(&self) {
            let pki = self.pki();
            let identity = pki.issue_client("node", &[]).unwrap();
            let servers = [ServerEndpoint::only("https://127.0.0.1:1")];
            let text = pki::kubeconfig(&pki.ca_pem(), &servers, pki::CLUSTER, "node", &identity);
            fs::write(self.paths.node_kubeconfig(), text).unwrap();
        }

        fn backup(&self) -> Keys {
            self.pki().keys().unwrap()
        }

        /// Resets the server, and returns the directory of its old state.
        fn reset(&self) -> PathBuf {
            fs::write(self.paths.server_lock(), "").unwrap();
            crate::commands::reset::run(&self.paths, true).unwrap();
            list(&self.paths.data.join(names::RESET)).unwrap().pop().unwrap()
        }

        /// Checks the start of the doubt, and that no file has changed. Returns the keys to restore.
        #[track_caller]
        fn expect(&self, backup: &Keys, doubt: Option<&str>) -> tempfile::TempDir {
            let before = stamps(&self.paths.data);
            let keys = tempfile::tempdir().unwrap();
            let scratch = tempfile::tempdir().unwrap();
            backup.install(keys.path()).unwrap();
            let found = keep_newer_keys(&self.paths, keys.path(), scratch.path())
                .unwrap()
                .doubt;
            assert_eq!(stamps(&self.paths.data), before);
            let length = doubt.map_or(0, str::len);
            assert_eq!(found.as_ref().map(|text| &text[..length]), doubt, "{found:?}");
            keys
        }
    }

    /// Returns everything that decides whether a credential is valid.
    fn credentials(dir: &Path) -> impl PartialEq + use<> {
        let pki = Pki::open(dir).unwrap();
        let tokens = [pki.join_token(), pki.server_token()];
        let secrets_key = fs::read(dir.join("secrets.key")).unwrap();
        (pki.pins(), pki.service_account_keys(), tokens, secrets_key)
    }

    fn generation(keys: &tempfile::TempDir) -> (u64, bool) {
        stage(&authorities(keys.path()).unwrap())
    }

    fn stamps(path: &Path) -> Vec<(PathBuf, SystemTime)> {
        let mut all = vec![(path.to_owned(), path.metadata().unwrap().modified().unwrap())];
        if path.is_dir() {
            all.extend(list(path).unwrap().iter().flat_map(|entry| stamps(entry)));
        }
        all
    }

    #[test]
    fn a_backup_from_any_stage_is_restored_with_the_latest_keys() {
        for last in 0..=4 {
            let machine = Machine::new();
            let mut backups = vec![machine.backup()];
            for stage in 1..=last {
                match stage % 2 {
                    1 => machine.start_rotation(),
                    _ => machine.finish_rotation(),
                }
                backups.push(machine.backup());
            }
            machine.write_node_kubeconfig();
            let latest = credentials(&machine.paths.pki());
            machine.reset();
            for (stage, backup) in backups.iter().enumerate() {
                let keys = machine.expect(backup, None);
                assert!(credentials(keys.path()) == latest, "{stage} of {last}");
            }
        }
    }

    #[test]
    fn the_newer_keys_decrypt_the_backup_even_if_they_have_lost_its_key() {
        let machine = Machine::new();
        let backup = machine.backup();
        let old_key = fs::read(machine.paths.pki().join("secrets.key")).unwrap();
        machine.start_rotation();
        fs::remove_file(machine.paths.pki().join("former-secrets.keys")).unwrap();
        let keys = machine.expect(&backup, None);
        assert_eq!(generation(&keys), (2, false));
        assert_eq!(
            fs::read(keys.path().join("former-secrets.keys")).unwrap(),
            old_key
        );
    }

    #[test]
    fn a_copy_under_a_new_name_gets_the_keys_of_its_original() {
        let mut machine = Machine::new();
        let backup = machine.backup();
        machine.rotate();
        machine.paths = machine.paths.named("copy", Some("/tmp/r".into())).unwrap();
        fs::create_dir_all(&machine.paths.data).unwrap();
        assert_eq!(generation(&machine.expect(&backup, None)), (2, true));
        // A directory with keys of its own ignores the others.
        machine.pki();
        backup.install(&machine.paths.pki()).unwrap();
        assert_eq!(generation(&machine.expect(&backup, None)), (1, true));
    }

    #[test]
    fn the_keys_of_another_cluster_or_of_an_abandoned_history_are_not_used() {
        let machine = Machine::new();
        let restored = Machine::new();
        let stranger = restored.backup();
        machine.backup().install(&restored.paths.pki()).unwrap();
        restored.rotate();
        for _ in 0..2 {
            machine.rotate();
        }
        machine.write_node_kubeconfig();
        machine.reset();
        assert_eq!(generation(&machine.expect(&stranger, None)), (1, true));
        assert_eq!(generation(&machine.expect(&restored.backup(), None)), (2, true));
    }

    #[test]
    fn a_kubeconfig_alone_finishes_a_rotation_or_raises_a_doubt() {
        let server = Machine::new();
        let worker = Machine::new();
        let backup = server.backup();
        skiff_sys::tree::remove(worker.paths.pki()).unwrap();
        let expect = |backup: &Keys, doubt| {
            server.write_node_kubeconfig();
            fs::copy(server.paths.node_kubeconfig(), worker.paths.node_kubeconfig()).unwrap();
            worker.expect(backup, doubt)
        };
        expect(&backup, None);
        server.start_rotation();
        let between = server.backup();
        expect(&backup, Some(UNDOES));
        server.finish_rotation();
        expect(&backup, Some(MAY_UNDO));
        assert_eq!(generation(&expect(&between, None)), (2, true));
    }

    #[test]
    fn damaged_keys_are_never_taken_for_unrotated_ones() {
        let machine = Machine::new();
        let backup = machine.backup();
        machine.rotate();
        let old = machine.reset().join("pki");
        fs::write(old.join("ca.key"), "damaged").unwrap();
        machine.expect(&backup, Some(UNDOES));
        fs::write(old.join("former-secrets.keys"), "").unwrap();
        machine.expect(&backup, Some(MAY_UNDO));
        fs::write(old.join("ca.crt"), "damaged").unwrap();
        machine.expect(&backup, Some(CANNOT_TELL));
        fs::remove_file(old.join("ca.crt")).unwrap();
        machine.expect(&backup, Some(CANNOT_TELL));
        skiff_sys::tree::remove(&old).unwrap();
        machine.expect(&backup, None);
        fs::write(machine.paths.node_kubeconfig(), "[").unwrap();
        machine.expect(&backup, Some(CANNOT_TELL));
    }
}
