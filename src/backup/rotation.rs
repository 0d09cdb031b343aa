//! Warns that a restore undoes a rotation of keys, which makes revoked credentials valid again.
//!
//! The backup is compared with what this machine has kept: the data directory, those of its other local
//! nodes, and every state that `skiff server reset` has set aside. None of them is changed.
//!
//! | source | shows | is known to be of the backup's cluster by |
//! | --- | --- | --- |
//! | `pki` | both steps of `rotate-keys` | a common CA, or the former keys of Secrets |
//! | a kubeconfig | both steps of `rotate-keys` | a common CA, or a `pki` with the same CA |
//! | the store, or else its snapshots | `rotate-secrets-key` | the `pki` beside it |

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use skiff_control::{
    DATA_KEYS_PREFIX,
    members::identity::Identity,
    pki::{self, Authorities},
    snapshot::{self, Offline, Values},
};
use skiff_support::remedy;

use crate::{
    paths::{Paths, names},
    topology::Node,
};

/// Prints a warning if restoring the verified `keys` and `snapshot` undoes a rotation, or if that cannot be
/// ruled out. `scratch` is a directory for temporary files.
pub fn warn(paths: &Paths, keys: &Path, snapshot: &Path, scratch: &Path) {
    for warning in warnings(paths, keys, snapshot, scratch) {
        eprintln!("skiff: warning: {warning}");
    }
}

fn warnings(paths: &Paths, keys: &Path, snapshot: &Path, scratch: &Path) -> Vec<String> {
    let Ok(Some(authorities)) = Authorities::read(keys) else {
        return vec!["cannot tell whether this restore undoes a rotation of keys".into()];
    };
    let backup = Backup {
        authorities,
        keys,
        snapshot,
        scratch,
    };
    backup.compare(paths).describe(backup.authorities.is_settled())
}

/// The unpacked backup.
struct Backup<'a> {
    authorities: Authorities,
    keys: &'a Path,
    snapshot: &'a Path,
    scratch: &'a Path,
}

/// The results of a comparison. Each path is a source that shows the finding.
#[derive(Default)]
struct Findings {
    /// The backup's cluster has later keys.
    rotated: Option<PathBuf>,
    /// Later keys exist, but they may be those of another cluster.
    maybe_rotated: Option<PathBuf>,
    /// The rotation that was under way during the backup has been finished.
    finished: Option<PathBuf>,
    /// The backup's cluster has a later data key for Secrets.
    new_data_key: Option<PathBuf>,
    /// The reasons for which sources could not be read.
    unreadable: Vec<String>,
}

impl Backup<'_> {
    fn compare(&self, paths: &Paths) -> Findings {
        let mut findings = Findings::default();
        let mut states = Vec::new();
        for node in Node::all(paths) {
            let old = node.paths.data.join(names::RESET);
            match list(&old) {
                Ok(found) => states.extend(found.into_iter().filter(|path| !path.is_file())),
                Err(error) => findings.unreadable.push(format!("read {old:?}: {error}")),
            }
            states.push(node.paths.data);
        }
        // A directory of a reset has the layout of a data directory.
        let states = Vec::from_iter(states.into_iter().map(|dir| Paths::new(dir, paths.run.clone())));
        let mut seen = Vec::new();
        for state in &states {
            match self.compare_server(state, &mut findings) {
                Ok(found) => seen.extend(found),
                Err(error) => findings.unreadable.push(format!("{error:#}")),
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
                    let is_ours =
                        is_related(&found, &self.authorities).or(known.map(|(_, is_ours)| *is_ours));
                    self.compare_authorities(&found, is_ours, file, &mut findings);
                }
                Ok(None) => {}
                Err(error) => findings.unreadable.push(format!("{error:#}")),
            }
        }
        findings
    }

    /// Compares the state of a server. Returns its CAs and whether they stem from the backup's, if that is
    /// known.
    fn compare_server(&self, state: &Paths, findings: &mut Findings) -> Result<Option<(Authorities, bool)>> {
        let dir = state.pki();
        let Some(found) = Authorities::read(&dir)? else {
            return Ok(None);
        };
        let is_ours = is_related(&found, &self.authorities).or_else(|| pki::descends_from(&dir, self.keys));
        self.compare_authorities(&found, is_ours, dir, findings);
        // A rotation of all keys includes the data key, so the store matters only if there was none.
        if is_ours == Some(true)
            && found.generation() == self.authorities.generation()
            && let Err(error) = self.compare_data_keys(state, findings)
        {
            findings.unreadable.push(format!("{error:#}"));
        }
        Ok(is_ours.map(|is_ours| (found, is_ours)))
    }

    /// Compares the CAs of `source`. `is_ours` says whether they stem from the backup's, if that is known.
    fn compare_authorities(
        &self,
        found: &Authorities,
        is_ours: Option<bool>,
        source: PathBuf,
        findings: &mut Findings,
    ) {
        let own = &self.authorities;
        let is_later = found.generation() > own.generation();
        let is_finished = found.generation() == own.generation() && found.is_settled() && !own.is_settled();
        let finding = match is_ours {
            Some(true) if is_later => &mut findings.rotated,
            Some(true) if is_finished => &mut findings.finished,
            None if is_later => &mut findings.maybe_rotated,
            _ => return,
        };
        finding.get_or_insert(source);
    }

    /// Looks for a later data key in the store of `state`, and in its snapshots if the store is lost or
    /// damaged.
    fn compare_data_keys(&self, state: &Paths, findings: &mut Findings) -> Result<()> {
        let own = snapshot::values(self.snapshot, DATA_KEYS_PREFIX)?;
        // Data keys are never deleted. A store that lacks one of the backup's has another history.
        let is_later = |found: &Values| {
            found.len() > own.len() && own.iter().all(|(name, key)| found.get(name) == Some(key))
        };
        let store = state.data.join("store");
        let is_damaged = match self.read_store(state, &store) {
            Ok(Some(copy)) if is_later(&copy.values(DATA_KEYS_PREFIX)) => {
                findings.new_data_key = Some(store);
                return Ok(());
            }
            Ok(Some(copy)) if copy.lost() == 0 => return Ok(()),
            Ok(None) => false,
            // The store's own error would name the copy, and advise restoring a backup.
            Ok(Some(_)) | Err(_) => true,
        };
        let dir = state.snapshots();
        let files = list(&dir).with_context(|| format!("read {dir:?}"))?;
        for file in files.into_iter().rev().filter(|file| file.is_file()) {
            // Users put other files here too, so one that is no readable snapshot is skipped.
            if snapshot::values(&file, DATA_KEYS_PREFIX).is_ok_and(|found| is_later(&found)) {
                findings.new_data_key = Some(file);
                return Ok(());
            }
        }
        if is_damaged {
            bail!("the store in {store:?}, which has the data keys of Secrets, cannot be read in full");
        }
        Ok(())
    }

    /// Reads a copy of a store, because opening one writes to its directory. Returns `None` if there is none.
    fn read_store(&self, state: &Paths, store: &Path) -> Result<Option<Offline>> {
        if list(store)?.is_empty() {
            return Ok(None);
        }
        let member = Identity::load(&state.data)?.unwrap_or_else(Identity::first).id;
        let copy = tempfile::tempdir_in(self.scratch)?;
        copy_tree(store, copy.path())?;
        Ok(Some(Offline::open(copy.path(), member)?))
    }
}

/// Whether two sets of CAs have the same history. Returns `None` if they have no generation in common.
fn is_related(one: &Authorities, other: &Authorities) -> Option<bool> {
    let generation = one.generation().min(other.generation());
    Some(one.pin(generation)? == other.pin(generation)?)
}

/// Returns the CAs of a kubeconfig's first cluster; `None` if there is no such file.
fn kubeconfig_authorities(file: &Path) -> Result<Option<Authorities>> {
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("read {file:?}"))?,
    };
    // The parser's error is dropped, because it may quote a private key.
    let parse = || {
        let config = kube::config::Kubeconfig::from_yaml(&text).ok()?;
        let data = config
            .clusters
            .into_iter()
            .next()?
            .cluster?
            .certificate_authority_data?;
        Authorities::parse(str::from_utf8(&BASE64_STANDARD.decode(data).ok()?).ok()?)
    };
    let found = parse().with_context(|| format!("{file:?} has no valid CA certificate"))?;
    Ok(Some(found))
}

/// Returns the sorted entries of a directory; none if it does not exist.
fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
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

impl Findings {
    /// Words the warnings. `is_settled` says that no rotation was under way when the backup was made.
    fn describe(&self, is_settled: bool) -> Vec<String> {
        let start = format!("\n  {}", remedy!("server rotate-keys").line());
        let finish = format!("\n  {}", remedy!("server rotate-keys --finish").line());
        // A rotation cannot start before the backup's own is finished.
        let rotate = format!("{}{start}{finish}", if is_settled { "" } else { &finish });
        let revoke = "start the server and revoke them again (docs/guides/backup.md):";
        if let Some(source) = &self.rotated {
            return vec![format!(
                "this restore undoes a rotation of the cluster's keys: {source:?} has newer ones than the \
                 backup. The old kubeconfigs and tokens will be valid, and the newer ones will not. To lock \
                 the old ones out, {revoke}{rotate}"
            )];
        }
        let mut warnings = Vec::new();
        if let Some(source) = &self.finished {
            warnings.push(format!(
                "this restore undoes the end of a rotation of the cluster's keys, which {source:?} shows as \
                 finished. The kubeconfigs and tokens from before the rotation will be valid. To lock them \
                 out, {revoke}{finish}"
            ));
        }
        if let Some(source) = &self.new_data_key {
            warnings.push(format!(
                "this restore undoes a rotation of the key that encrypts Secrets: {source:?} has a newer one \
                 than the backup. Start the server, and replace the old key again:\n  {}",
                remedy!("server rotate-secrets-key").line()
            ));
        }
        if let Some(source) = &self.maybe_rotated {
            warnings.push(format!(
                "this restore may undo a rotation of keys: {source:?} has a later generation of keys than \
                 the backup, but they may be another cluster's. If they are this cluster's, its old \
                 kubeconfigs and tokens will be valid. In that case, {revoke}{rotate}"
            ));
        }
        if !self.unreadable.is_empty() {
            warnings.push(format!(
                "cannot tell whether this restore undoes a rotation of keys: {}. If you rotated keys after \
                 the backup was made, the old ones will be valid. In that case, {revoke}{rotate}",
                self.unreadable.join("; ")
            ));
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use skiff_control::pki::{Pki, ServerEndpoint};
    use skiff_store::{Config, Op, Store, Txn, Value};

    use super::*;

    const UNDOES: &str = "this restore undoes a rotation of the cluster's keys";
    const UNDOES_FINISH: &str = "this restore undoes the end of a rotation";
    const UNDOES_DATA_KEY: &str = "this restore undoes a rotation of the key that encrypts";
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
            machine.add_data_key(1);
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

        fn add_data_key(&self, number: u32) {
            let value = Value {
                bytes: rand::random::<[u8; 32]>().to_vec().into(),
                revision_at: None,
            };
            let ops = vec![Op::Put(format!("{DATA_KEYS_PREFIX}{number}").into(), value)];
            let write = async {
                let store = Store::open(Config::new(self.paths.data.join("store")))
                    .await
                    .unwrap();
                store
                    .commit(Txn {
                        ops,
                        ..Txn::default()
                    })
                    .await
                    .unwrap();
                store.close().await.unwrap();
            };
            super::super::block_on(write).unwrap();
        }

        fn write_node_kubeconfig(&self) {
            let pki = self.pki();
            let identity = pki.issue_client("node", &[]).unwrap();
            let servers = [ServerEndpoint::only("https://127.0.0.1:1")];
            let text = pki::kubeconfig(&pki.ca_pem(), &servers, pki::CLUSTER, "node", &identity);
            fs::write(self.paths.node_kubeconfig(), text).unwrap();
        }

        fn save_snapshot(&self, file: &Path) {
            let store = Offline::open(&self.paths.data.join("store"), 1).unwrap();
            store.snapshot().save(file).unwrap();
        }

        /// Returns an unpacked backup.
        fn backup(&self) -> tempfile::TempDir {
            let dir = tempfile::tempdir().unwrap();
            self.pki().keys().unwrap().install(dir.path()).unwrap();
            self.save_snapshot(&dir.path().join("snapshot"));
            dir
        }

        /// Resets the server, and returns the directory of its old state.
        fn reset(&self) -> PathBuf {
            fs::write(self.paths.server_lock(), "").unwrap();
            crate::commands::reset::run(&self.paths, true).unwrap();
            list(&self.paths.data.join(names::RESET)).unwrap().pop().unwrap()
        }

        /// Checks the start of each warning, and that no file has changed. Returns the commands in the
        /// warnings.
        #[track_caller]
        fn expect(&self, backup: &tempfile::TempDir, starts: &[&str]) -> Vec<String> {
            let before = stamps(&self.paths.data);
            let dir = backup.path();
            let found = warnings(&self.paths, dir, &dir.join("snapshot"), dir);
            assert_eq!(stamps(&self.paths.data), before);
            let is_expected = found
                .iter()
                .zip(starts)
                .all(|(text, start)| text.starts_with(start));
            assert!(is_expected && found.len() == starts.len(), "{found:?}");
            let commands = found.iter().flat_map(|text| text.lines().skip(1));
            commands
                .map(|line| line.rsplit_once(" server ").unwrap().1.to_owned())
                .collect()
        }
    }

    fn stamps(path: &Path) -> Vec<(PathBuf, SystemTime)> {
        let mut all = vec![(path.to_owned(), path.metadata().unwrap().modified().unwrap())];
        if path.is_dir() {
            all.extend(list(path).unwrap().iter().flat_map(|entry| stamps(entry)));
        }
        all
    }

    #[test]
    fn a_backup_from_any_earlier_stage_gets_a_warning_and_one_from_the_last_gets_none() {
        let [start, finish] = ["rotate-keys", "rotate-keys --finish"];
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
            machine.reset();
            for (stage, backup) in backups.iter().enumerate() {
                let (warnings, commands): (&[&str], &[&str]) = match (last - stage, stage % 2) {
                    (0, _) => (&[], &[]),
                    (_, 0) => (&[UNDOES], &[start, finish]),
                    (1, _) => (&[UNDOES_FINISH], &[finish]),
                    _ => (&[UNDOES], &[finish, start, finish]),
                };
                assert_eq!(machine.expect(backup, warnings), commands, "{stage} of {last}");
            }
        }
    }

    #[test]
    fn the_keys_of_another_cluster_or_of_an_abandoned_history_raise_no_alarm() {
        let machine = Machine::new();
        let restored = Machine::new();
        let stranger = restored.backup();
        machine
            .pki()
            .keys()
            .unwrap()
            .install(&restored.paths.pki())
            .unwrap();
        restored.rotate();
        for _ in 0..2 {
            machine.rotate();
        }
        machine.write_node_kubeconfig();
        machine.reset();
        machine.expect(&stranger, &[]);
        machine.expect(&restored.backup(), &[]);
    }

    #[test]
    fn a_kubeconfig_alone_is_proof_only_while_it_has_the_backups_ca() {
        let server = Machine::new();
        let worker = Machine::new();
        let backup = server.backup();
        skiff_sys::tree::remove(worker.paths.pki()).unwrap();
        let expect = |backup, warnings| {
            server.write_node_kubeconfig();
            fs::copy(server.paths.node_kubeconfig(), worker.paths.node_kubeconfig()).unwrap();
            worker.expect(backup, warnings);
        };
        expect(&backup, &[]);
        server.start_rotation();
        let between = server.backup();
        expect(&backup, &[UNDOES]);
        server.finish_rotation();
        expect(&backup, &[MAY_UNDO]);
        expect(&between, &[UNDOES_FINISH]);
    }

    #[test]
    fn a_later_data_key_is_found_in_the_store_or_in_a_snapshot() {
        let machine = Machine::new();
        let before = machine.backup();
        machine.add_data_key(2);
        let after = machine.backup();
        fs::create_dir(machine.paths.snapshots()).unwrap();
        machine.save_snapshot(&machine.paths.snapshots().join("auto-1"));
        let old = machine.reset();
        assert_eq!(
            machine.expect(&before, &[UNDOES_DATA_KEY]),
            ["rotate-secrets-key"]
        );
        machine.expect(&after, &[]);
        fs::write(old.join("store/checkpoint"), "damaged").unwrap();
        machine.expect(&before, &[UNDOES_DATA_KEY]);
        machine.expect(&after, &[CANNOT_TELL]);
    }

    #[test]
    fn damaged_keys_are_never_taken_for_unrotated_ones() {
        let machine = Machine::new();
        let backup = machine.backup();
        machine.rotate();
        let old = machine.reset().join("pki");
        fs::write(old.join("former-secrets.keys"), "").unwrap();
        machine.expect(&backup, &[MAY_UNDO]);
        fs::write(old.join("ca.crt"), "damaged").unwrap();
        machine.expect(&backup, &[CANNOT_TELL]);
        fs::remove_file(old.join("ca.crt")).unwrap();
        machine.expect(&backup, &[CANNOT_TELL]);
        skiff_sys::tree::remove(&old).unwrap();
        machine.expect(&backup, &[]);
        fs::write(machine.paths.node_kubeconfig(), "[").unwrap();
        machine.expect(&backup, &[CANNOT_TELL]);
    }
}
