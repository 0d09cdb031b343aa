//! State of containers in `--root`: a directory each, with `state.json`, `config.json` and, until it is
//! started, `start.sock`; `shared.json` for one without a mount namespace of its own.
//!
//! `config.json` is written first, because it names the cgroup. The container exists once `state.json` is
//! renamed into place. Until then it dies with its creator, as an `exec` process does until it runs its
//! program. Commands refuse a `state.json` that is corrupt or of another version, except that
//! `delete --force` removes a container with a corrupt one.

use std::{
    fs, io,
    os::{fd::OwnedFd, unix::fs::DirBuilderExt},
    path::{Path, PathBuf},
};

use oci_spec::runtime::Spec;
use rustix::{
    fs::{FlockOperation, Mode, OFlags},
    net::SocketFlags,
};
use serde::{Deserialize, Serialize};

use super::shared_mounts::SharedMounts;
use crate::{
    cgroup::Cgroup,
    container::exec::alive,
    error::{Context, invalid, is_unreadable},
    seccomp::Filter,
    state::Draft,
    wire,
};

/// The name of a container's gate in its state directory.
const GATE: &str = "start.sock";

/// All containers of one `--root`.
#[derive(Debug)]
pub(super) struct Store {
    root: PathBuf,
    /// Whether `root` differs from the default.
    is_custom_root: bool,
}

/// The persisted state of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SavedState {
    /// Format of the file. 0.1.0 wrote none.
    #[serde(default = "first_version")]
    pub version: u32,
    pub oci_version: String,
    pub id: String,
    pub pid: u32,
    /// Clock ticks since boot.
    pub start_time: u64,
    pub bundle: PathBuf,
    pub rootfs: PathBuf,
    /// RFC 3339.
    pub created: String,
    pub owner: u32,
    pub cgroup: Option<Cgroup>,
    /// The id of the mount below which all the container's mounts lie, if it has no mount namespace of its
    /// own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_mount: Option<u64>,
    /// Name of the session keyring that `exec` joins. 0.1.0 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyring: Option<String>,
}

/// The format of `state.json`, which also covers the other files of a container. A new field that older
/// binaries may ignore does not change it.
pub(super) const VERSION: u32 = 1;

fn first_version() -> u32 {
    1
}

impl SavedState {
    /// Parses the file at `path`. `Unsupported` means an unknown version, whose container must be left alone;
    /// `InvalidData` means corrupt.
    fn parse(text: &[u8], path: &Path) -> io::Result<Self> {
        #[derive(Deserialize)]
        struct Header {
            version: Option<serde_json::Value>,
        }
        // The version comes first, because another format may lack any other field.
        if let Ok(Header {
            version: Some(version),
        }) = serde_json::from_slice(text)
            && version != VERSION
        {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "{path:?} has format version {version}, and this binary supports {VERSION}; \
                     manage the container with the skiff release that created it"
                ),
            ));
        }
        serde_json::from_slice(text).map_err(|e| {
            let remedy = "remove the container with `delete --force`";
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{path:?} is corrupt ({e}); {remedy}"),
            )
        })
    }
}

/// One container's directory.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub id: String,
    dir: PathBuf,
}

impl Store {
    /// Opens the store at `root`. The default is private to the user.
    pub fn new(root: Option<&Path>) -> io::Result<Self> {
        let is_custom_root = root.is_some();
        let root = match root {
            Some(root) => root.to_owned(),
            None => match std::env::var_os("XDG_RUNTIME_DIR") {
                // Rootless engines run us as root of their user namespace.
                Some(dir)
                    if !rustix::process::geteuid().is_root() || !skiff_sys::idmap::in_first_namespace() =>
                {
                    Path::new(&dir).join("skiff/oci")
                }
                _ if rustix::process::geteuid().is_root() => "/run/skiff/oci".into(),
                _ => format!("/tmp/skiff-oci-{}", rustix::process::geteuid().as_raw()).into(),
            },
        };
        Ok(Store {
            root: std::path::absolute(root)?,
            is_custom_root,
        })
    }

    /// Returns the default cgroup name of a container; equal ids in different stores get different names. The
    /// name ends like that of a systemd scope, so that one pattern finds a container's cgroup with either
    /// cgroup driver.
    pub fn cgroup_name(&self, id: &str) -> String {
        if !self.is_custom_root {
            return format!("skiff-{id}.scope");
        }
        // FNV-1a: short, and the same in every version.
        let hash = self
            .root
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
            });
        format!("skiff-{hash:08x}-{id}.scope")
    }

    /// Creates the directory of a new container.
    pub fn make(&self, id: &str) -> io::Result<Entry> {
        let entry = self.entry(id)?;
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700);
        builder
            .recursive(true)
            .create(&self.root)
            .context(|| format!("create {:?}", self.root))?;
        // Under /tmp, another user may have created the root directory first.
        let owner = rustix::fs::lstat(&self.root)?.st_uid;
        if owner != rustix::process::geteuid().as_raw() {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                format!("{:?} belongs to user {owner}", self.root),
            ));
        }
        match builder.recursive(false).create(&entry.dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                Err(io::Error::new(e.kind(), "container with given ID already exists"))
            }
            done => done.context(|| format!("create {:?}", entry.dir)).map(|()| entry),
        }
    }

    /// Returns the entry for `id`, whether or not the container exists.
    pub fn entry(&self, id: &str) -> io::Result<Entry> {
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '+' | '-' | '.');
        if id.is_empty() || matches!(id, "." | "..") || !id.chars().all(fits) {
            return Err(invalid("invalid container ID format"));
        }
        Ok(Entry {
            id: id.to_owned(),
            dir: self.root.join(id),
        })
    }

    /// Loads an existing container.
    pub fn get(&self, id: &str) -> io::Result<(Entry, SavedState)> {
        let entry = self.entry(id)?;
        let path = entry.dir.join("state.json");
        let text = match fs::read(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(io::Error::new(e.kind(), "container does not exist"));
            }
            done => done.context(|| format!("read {path:?}"))?,
        };
        Ok((entry, SavedState::parse(&text, &path)?))
    }

    /// Lists all containers by id. The default root need not exist yet. A state file that is unreadable,
    /// corrupt or newer is reported on stderr, as in runc.
    pub fn all(&self) -> io::Result<Vec<(Entry, SavedState)>> {
        let entries = match fs::read_dir(&self.root) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && !self.is_custom_root => return Ok(Vec::new()),
            done => done.context(|| format!("read {:?}", self.root))?,
        };
        let mut all = Vec::new();
        for entry in entries {
            let name = entry.context(|| format!("read {:?}", self.root))?.file_name();
            let id = name.to_string_lossy();
            match self.get(&id) {
                Ok(found) => all.push(found),
                Err(e)
                    if is_unreadable(&e)
                        || matches!(e.kind(), io::ErrorKind::Unsupported | io::ErrorKind::InvalidData) =>
                {
                    eprintln!("load container {id}: {e}");
                }
                // Not a container, or one that is being created or deleted.
                Err(_) => (),
            }
        }
        all.sort_by(|a, b| a.0.id.cmp(&b.0.id));
        Ok(all)
    }
}

impl Entry {
    /// Writes the configuration of a new container, not atomically: it has no readers yet, and if the writer
    /// is killed, a partial file is harmless because nothing else has been created.
    pub fn save_first_config(&self, spec: &Spec) -> io::Result<()> {
        let path = self.dir.join("config.json");
        crate::state::write(&path, &serde_json::to_vec(spec)?).context(|| format!("write {path:?}"))
    }

    pub fn save_config(&self, spec: &Spec) -> io::Result<()> {
        crate::state::replace(&self.dir.join("config.json"), &serde_json::to_vec(spec)?)
    }

    /// Drafts the state; the container exists once it is published. A power failure ends the process that it
    /// describes, and if the file is empty afterwards, `delete --force` needs only its name.
    pub fn draft(&self, saved: &SavedState) -> io::Result<Draft> {
        Draft::write(&self.dir.join("state.json"), &serde_json::to_vec(saved)?)
    }

    /// Records the prior mount state for a container without its own mount namespace.
    pub fn save_shared(&self, shared: &SharedMounts) -> io::Result<()> {
        crate::state::replace(&self.shared_path(), &serde_json::to_vec(shared)?)
    }

    /// Reads the record of [`Entry::save_shared`].
    pub fn shared(&self) -> io::Result<Option<SharedMounts>> {
        let path = self.shared_path();
        match fs::read(&path) {
            // Only a power loss tears the file, and that has ended the mounts too.
            Ok(text) => Ok(serde_json::from_slice(&text).ok()),
            Err(e) if is_unreadable(&e) => Err(e).context(|| format!("read {path:?}")),
            Err(_) => Ok(None),
        }
    }

    /// Returns a state whose writer was killed before publishing it.
    pub fn unpublished(&self) -> io::Result<Option<SavedState>> {
        for path in Draft::left_for(&self.dir.join("state.json"))? {
            match fs::read(&path).and_then(|text| SavedState::parse(&text, &path)) {
                Ok(saved) => return Ok(Some(saved)),
                Err(e) if e.kind() == io::ErrorKind::Unsupported => return Err(e),
                Err(e) if is_unreadable(&e) => return Err(e).context(|| format!("read {path:?}")),
                // Torn: its process has not been started.
                Err(_) => (),
            }
        }
        Ok(None)
    }

    /// Locks the container `saved` while the file descriptor is open, so that others can neither remove it
    /// nor reuse its id. `None` if that has already happened.
    pub fn lock(&self, saved: &SavedState) -> io::Result<Option<OwnedFd>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = match rustix::fs::open(&self.dir, flags, Mode::empty()) {
            Err(rustix::io::Errno::NOENT) => return Ok(None),
            done => done.context(|| format!("open {:?}", self.dir))?,
        };
        rustix::io::retry_on_intr(|| rustix::fs::flock(&dir, FlockOperation::LockExclusive))
            .context(|| format!("lock {:?}", self.dir))?;
        // Read from the locked directory, which may no longer be the one at that path.
        let published = match skiff_sys::file::read_at(&dir, "state.json") {
            Err(e) if is_unreadable(&e) => {
                return Err(e).context(|| format!("read the state in {:?}", self.dir));
            }
            // A state that is missing or torn leaves only a draft to go by.
            read => read
                .ok()
                .and_then(|text| serde_json::from_str::<SavedState>(&text).ok()),
        };
        let found = match published {
            Some(found) => Some(found),
            None => match self.unpublished() {
                // The draft of a newer release is that of another container.
                Err(e) if e.kind() == io::ErrorKind::Unsupported => None,
                draft => draft?,
            },
        };
        let is_same_container =
            found.is_some_and(|found| (found.pid, found.start_time) == (saved.pid, saved.start_time));
        Ok(is_same_container.then_some(dir))
    }

    /// The configuration at the time of creation.
    pub fn spec(&self) -> io::Result<Spec> {
        let path = self.dir.join("config.json");
        serde_json::from_slice(&fs::read(&path).context(|| format!("read {path:?}"))?)
            .context(|| format!("read {path:?}"))
    }

    /// Removes the container's state directory.
    pub fn remove(&self) -> io::Result<()> {
        // First, so that the container no longer exists even if the rest cannot be removed. If this fails,
        // the removal of the directory reports why.
        let _ = fs::remove_file(self.dir.join("state.json"));
        skiff_sys::tree::remove(&self.dir)
    }

    /// Compiles the seccomp profile, if any, through a cache that all containers share. The cache's name is
    /// not a valid container id.
    pub fn seccomp_filter(&self, spec: &Spec) -> io::Result<Option<Filter>> {
        Filter::for_spec(spec, Some(&self.dir.with_file_name("@seccomp")))
    }

    /// Returns the cache file of loaded device filters.
    pub fn device_filters(&self) -> PathBuf {
        self.dir.with_file_name("@device-filters")
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn shared_path(&self) -> PathBuf {
        self.dir.join("shared.json")
    }

    fn gate_path(&self) -> PathBuf {
        self.dir.join(GATE)
    }

    /// Creates the socket on which the new process waits for its start.
    pub fn make_gate(&self) -> io::Result<OwnedFd> {
        let (_dir, address) = wire::address_in(&self.dir, GATE)?;
        let socket = wire::socket(SocketFlags::empty())?;
        rustix::net::bind(&socket, &address).context(|| format!("bind {:?}", self.gate_path()))?;
        rustix::net::listen(&socket, 4)?;
        Ok(socket)
    }

    /// Connects to the waiting process.
    pub fn connect_gate(&self) -> io::Result<OwnedFd> {
        wire::connect(&self.dir, GATE, SocketFlags::empty())
    }

    /// Connects to the waiting process in order to start it. No other caller can connect afterwards.
    pub fn open_gate(&self) -> io::Result<OwnedFd> {
        let socket = self.connect_gate()?;
        fs::remove_file(self.gate_path()).context(|| format!("remove {:?}", self.gate_path()))?;
        Ok(socket)
    }

    /// Returns the status as the runtime-spec names it.
    pub fn status(&self, saved: &SavedState) -> &'static str {
        if !alive(saved.pid, saved.start_time) {
            "stopped"
        } else if saved.cgroup.as_ref().is_some_and(Cgroup::frozen) {
            "paused"
        } else if self.gate_path().exists() {
            "created"
        } else {
            "running"
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn golden(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/golden/v1/oci")
            .join(name)
    }

    fn json(path: &Path) -> Value {
        serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
    }

    #[test]
    fn the_files_of_0_1_0_are_read_whole_and_written_as_it_reads_them() {
        for (name, has_host_mounts) in [("cgroup-v1", false), ("cgroup-v2-host-mounts", true)] {
            let store = Store::new(Some(&golden(name))).unwrap();
            let [(entry, saved)] = &store.all().unwrap()[..] else {
                panic!("{name}: not one container");
            };
            let mut expected = json(&entry.dir.join("state.json"));
            expected["version"] = 1.into();
            assert_eq!(json!(saved), expected);
            // Capability sets have no order, so the JSON may differ in that.
            let mut written = [json!(entry.spec().unwrap()), json(&entry.dir.join("config.json"))];
            for config in &mut written {
                for set in config["process"]["capabilities"]
                    .as_object_mut()
                    .unwrap()
                    .values_mut()
                {
                    set.as_array_mut().unwrap().sort_by_key(Value::to_string);
                }
            }
            assert_eq!(written[0], written[1]);
            let shared = has_host_mounts.then(|| json(&entry.shared_path()));
            assert_eq!(json!(entry.shared().unwrap()), json!(shared));
        }
    }

    #[test]
    fn the_format_of_a_systemd_unit_is_stable() {
        let mut state = json(&golden("cgroup-v2-host-mounts/example/state.json"));
        state["cgroup"]["unit"] = json!({"slice": "system.slice", "name": "a.scope", "system": true,
            "asked": [["A", {"Flag": true}], ["B", {"Number": 1}], ["C", {"Signed": -1}], ["D", {"Text": "d"}], ["E", {"Texts": ["e"]}]]});
        let saved = SavedState::parse(state.to_string().as_bytes(), Path::new("state.json")).unwrap();
        assert_eq!(json!(saved)["cgroup"], state["cgroup"]);
    }

    #[test]
    fn an_id_cannot_lead_out_of_the_root() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(Some(&dir.path().join("root"))).unwrap();
        for id in ["", ".", "..", "a/b", "../x", "a b"] {
            assert!(store.make(id).is_err(), "{id:?}");
        }
        assert_eq!(store.all().unwrap_err().kind(), io::ErrorKind::NotFound);
        store.make("a_b+c-1.2").unwrap();
        assert_eq!(
            store.make("a_b+c-1.2").unwrap_err().to_string(),
            "container with given ID already exists"
        );
        assert_eq!(
            store.get("nope").unwrap_err().to_string(),
            "container does not exist"
        );
        assert!(store.all().unwrap().is_empty());
    }

    #[test]
    fn a_record_that_cannot_be_read_is_not_taken_for_a_missing_or_torn_one() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(Some(&dir.path().join("root"))).unwrap();
        let entry = store.make("a").unwrap();
        let state = entry.dir.join("state.json");
        let files = [
            state.clone(),
            state.with_added_extension("1.new"),
            entry.shared_path(),
        ];
        for file in &files {
            fs::write(file, "").unwrap();
        }
        assert!(!is_unreadable(&store.get("a").unwrap_err()));
        assert!(entry.unpublished().unwrap().is_none() && entry.shared().unwrap().is_none());
        // Not even root can read a link to itself.
        for file in &files {
            fs::remove_file(file).unwrap();
            std::os::unix::fs::symlink(file, file).unwrap();
        }
        assert!(is_unreadable(&store.get("a").unwrap_err()));
        assert!(entry.unpublished().is_err() && entry.shared().is_err());
    }
}
