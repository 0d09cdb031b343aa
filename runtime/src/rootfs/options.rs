//! Mount options of an OCI configuration, parsed into the arguments of the kernel's mount calls.

use std::{collections::BTreeSet, io};

use rustix::mount::{MountFlags, MountPropagationFlags};
use skiff_sys::mount as attr;

/// Lists the options that are not passed to the file system, for `features`.
pub(crate) fn known() -> BTreeSet<String> {
    let attributes = ATTRIBUTES.iter().map(|(word, ..)| *word);
    let propagation = PROPAGATION_TYPES.iter().map(|(word, _)| *word);
    let with_recursive = attributes.chain(propagation).chain(["bind", "idmap"]);
    let superblock = SUPERBLOCK
        .iter()
        .flat_map(|(sets, clears, _)| clears.iter().chain([sets]).copied());
    let others = superblock.chain(["defaults", "remount", "tmpcopyup"]);
    let both_forms = with_recursive.flat_map(|word| [word.to_owned(), format!("r{word}")]);
    both_forms.chain(others.map(str::to_owned)).collect()
}

const PROPAGATION_TYPES: [(&str, u64); 4] = [
    ("shared", libc::MS_SHARED),
    ("slave", libc::MS_SLAVE),
    ("private", libc::MS_PRIVATE),
    ("unbindable", libc::MS_UNBINDABLE),
];

/// A parsed option list. Source: OCI runtime-spec, config.md, "Linux mount options".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    /// `bind` or `rbind`.
    pub bind: bool,
    /// `rbind`.
    pub bind_recursive: bool,
    /// Whether to change an existing mount.
    pub remount: bool,
    /// Mount attributes to set on this mount.
    pub set: u64,
    /// Mount attributes to clear on it.
    pub clear: u64,
    /// Whether an option selects an atime mode (`atime` and the like only undo such an option).
    pub atime_chosen: bool,
    /// Mount attributes to set on it and all below.
    pub set_recursive: u64,
    /// Mount attributes to clear on it and all below.
    pub clear_recursive: u64,
    /// Propagation types in the order given.
    pub propagation: Vec<Propagation>,
    /// Flags of the whole file system ([`SUPERBLOCK`]).
    pub superblock: u64,
    /// Options for the file system itself: `key` or `key=value`.
    pub data: Vec<String>,
    /// Copy what the mount hides into the new tmpfs.
    pub copy_up: bool,
    /// Map its ids.
    pub idmap: bool,
    /// Map those of all mounts below too.
    pub idmap_recursive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Propagation {
    /// `MS_SHARED`, `MS_SLAVE`, `MS_PRIVATE`, `MS_UNBINDABLE`.
    pub kind: u64,
    /// All mounts below too.
    pub recursive: bool,
}

impl Propagation {
    /// Parses `rslave` and so on.
    pub fn parse(word: &str) -> Option<Self> {
        let (word, recursive) = word.strip_prefix('r').map_or((word, false), |rest| (rest, true));
        let (_, kind) = PROPAGATION_TYPES.into_iter().find(|(name, _)| *name == word)?;
        Some(Propagation { kind, recursive })
    }

    /// Returns the flags for mount(2).
    pub fn flags(self) -> MountPropagationFlags {
        let bits = self.kind | if self.recursive { libc::MS_REC } else { 0 };
        MountPropagationFlags::from_bits_retain(bits as u32)
    }
}

/// All attributes except the atime ones.
const ALL: u64 = LOCKED | attr::MOUNT_ATTR_NOSYMFOLLOW;

/// Attributes that a user namespace cannot clear on a mount of its parent's. Source: mount_namespaces(7),
/// "Restrictions".
const LOCKED: u64 =
    attr::MOUNT_ATTR_RDONLY | attr::MOUNT_ATTR_NOSUID | attr::MOUNT_ATTR_NODEV | attr::MOUNT_ATTR_NOEXEC;

/// Superblock options, which apply to a file system rather than to one mount, and their negations. Source:
/// Linux, uapi/linux/mount.h.
pub(super) const SUPERBLOCK: &[(&str, Option<&str>, u64)] = &[
    ("sync", Some("async"), libc::MS_SYNCHRONOUS),
    ("dirsync", None, libc::MS_DIRSYNC),
    ("lazytime", Some("nolazytime"), libc::MS_LAZYTIME),
    ("mand", Some("nomand"), libc::MS_MANDLOCK),
    ("iversion", Some("noiversion"), libc::MS_I_VERSION),
    ("silent", Some("loud"), libc::MS_SILENT),
];

/// The attribute options, with the bits that each sets and clears. The atime settings are one field, so
/// choosing one clears the field first.
const ATTRIBUTES: &[(&str, u64, u64)] = &[
    ("ro", attr::MOUNT_ATTR_RDONLY, 0),
    ("rw", 0, attr::MOUNT_ATTR_RDONLY),
    ("nosuid", attr::MOUNT_ATTR_NOSUID, 0),
    ("suid", 0, attr::MOUNT_ATTR_NOSUID),
    ("nodev", attr::MOUNT_ATTR_NODEV, 0),
    ("dev", 0, attr::MOUNT_ATTR_NODEV),
    ("noexec", attr::MOUNT_ATTR_NOEXEC, 0),
    ("exec", 0, attr::MOUNT_ATTR_NOEXEC),
    ("nodiratime", attr::MOUNT_ATTR_NODIRATIME, 0),
    ("diratime", 0, attr::MOUNT_ATTR_NODIRATIME),
    ("nosymfollow", attr::MOUNT_ATTR_NOSYMFOLLOW, 0),
    ("symfollow", 0, attr::MOUNT_ATTR_NOSYMFOLLOW),
    ("relatime", attr::MOUNT_ATTR_RELATIME, attr::MOUNT_ATTR__ATIME),
    ("atime", attr::MOUNT_ATTR_RELATIME, attr::MOUNT_ATTR__ATIME),
    ("norelatime", attr::MOUNT_ATTR_RELATIME, attr::MOUNT_ATTR__ATIME),
    (
        "nostrictatime",
        attr::MOUNT_ATTR_RELATIME,
        attr::MOUNT_ATTR__ATIME,
    ),
    ("noatime", attr::MOUNT_ATTR_NOATIME, attr::MOUNT_ATTR__ATIME),
    (
        "strictatime",
        attr::MOUNT_ATTR_STRICTATIME,
        attr::MOUNT_ATTR__ATIME,
    ),
];

/// Returns the bits that one attribute option sets and clears.
fn attribute(word: &str) -> Option<(u64, u64)> {
    let (_, set, clear) = ATTRIBUTES.iter().find(|(name, ..)| *name == word)?;
    Some((*set, *clear))
}

impl Options {
    /// Parses an option list; unknown options go to the file system.
    pub fn parse(words: &[String]) -> Self {
        let mut options = Options::default();
        for word in words.iter().flat_map(|w| w.split(',')) {
            options.add(word);
        }
        options
    }

    /// Returns the attributes with which to create a new mount. Read-only is set later, once everything is in
    /// place.
    pub fn initial_attributes(&self) -> u64 {
        // A new mount has no submounts.
        ((self.set & !self.clear_recursive) | self.set_recursive) & !attr::MOUNT_ATTR_RDONLY
    }

    /// Returns the changes that remain after creating a mount with [`Options::initial_attributes`]; it has no
    /// attribute to clear.
    pub fn remaining_changes(&self) -> Self {
        Options {
            set: self.set & attr::MOUNT_ATTR_RDONLY,
            clear: 0,
            set_recursive: self.set_recursive & attr::MOUNT_ATTR_RDONLY,
            clear_recursive: self.clear_recursive & attr::MOUNT_ATTR_RDONLY,
            ..self.clone()
        }
    }

    /// Returns the options of a new mount as mount(2) flags; `None` if flags cannot express them.
    pub fn as_flags(&self) -> Option<MountFlags> {
        // The read-only flag of mount(2) would make the superblock read-only, not only this mount.
        let rest = self.set_recursive | self.clear_recursive | (self.set & attr::MOUNT_ATTR_RDONLY);
        if rest != 0 || !self.propagation.is_empty() || self.copy_up {
            return None;
        }
        let flags = [
            (attr::MOUNT_ATTR_NOSUID, MountFlags::NOSUID),
            (attr::MOUNT_ATTR_NODEV, MountFlags::NODEV),
            (attr::MOUNT_ATTR_NOEXEC, MountFlags::NOEXEC),
            (attr::MOUNT_ATTR_NOATIME, MountFlags::NOATIME),
            (attr::MOUNT_ATTR_STRICTATIME, MountFlags::STRICTATIME),
            (attr::MOUNT_ATTR_NODIRATIME, MountFlags::NODIRATIME),
            (attr::MOUNT_ATTR_NOSYMFOLLOW, MountFlags::NOSYMFOLLOW),
        ];
        let set = flags.iter().filter(|(attribute, _)| self.set & attribute != 0);
        let whole = MountFlags::from_bits_retain(self.superblock as u32);
        Some(set.fold(whole, |all, (_, flag)| all | *flag))
    }

    /// Interprets the options for a bind mount, which inherits its source's attributes. As with mount(2),
    /// naming one attribute clears all others. The atime mode stays unless an option selects one.
    pub fn replacing(&self) -> Self {
        const ATIME: u64 = attr::MOUNT_ATTR__ATIME | attr::MOUNT_ATTR_NODIRATIME;
        if self.set | self.clear == 0 {
            return self.clone();
        }
        let times = if self.atime_chosen { 0 } else { ATIME };
        let set = self.set & !times;
        Options {
            set,
            clear: (ALL | ATIME) & !times & !(set & !attr::MOUNT_ATTR__ATIME),
            ..self.clone()
        }
    }

    /// Like [`Options::replacing`] in a user namespace, which cannot clear what its parent has set: the
    /// locked attributes in `now` stay, and the others are cleared.
    ///
    /// # Errors
    /// `EPERM` if the options explicitly clear a locked attribute.
    pub fn adding_to(&self, now: u64) -> io::Result<Self> {
        const TIMES: u64 = attr::MOUNT_ATTR__ATIME | attr::MOUNT_ATTR_NODIRATIME;
        if self.set | self.clear == 0 {
            return Ok(self.clone());
        }
        if self.clear & now & LOCKED != 0 || (self.atime_chosen && (self.set ^ now) & TIMES != 0) {
            return Err(io::Error::from_raw_os_error(libc::EPERM));
        }
        Ok(Options {
            set: self.set & ALL,
            clear: attr::MOUNT_ATTR_NOSYMFOLLOW & !self.set,
            ..self.clone()
        })
    }

    /// Returns how much of its source a bind mount covers.
    pub(super) fn bind_depth(&self) -> super::Depth {
        if self.bind_recursive {
            super::Depth::Recursive
        } else {
            super::Depth::Single
        }
    }

    fn add(&mut self, word: &str) {
        if let Some((set, clear)) = attribute(word) {
            self.atime_chosen |= matches!(word, "relatime" | "noatime" | "strictatime" | "nodiratime");
            self.set = (self.set & !clear) | set;
            self.clear = (self.clear & !set) | clear;
            return;
        }
        if let Some((set, clear)) = word.strip_prefix('r').and_then(attribute) {
            self.set_recursive = (self.set_recursive & !clear) | set;
            self.clear_recursive = (self.clear_recursive & !set) | clear;
            return;
        }
        for (sets, clears, flag) in SUPERBLOCK {
            if word == *sets {
                self.superblock |= flag;
                return;
            }
            if Some(word) == *clears {
                self.superblock &= !flag;
                return;
            }
        }
        if let Some(propagation) = Propagation::parse(word) {
            self.propagation.push(propagation);
            return;
        }
        match word {
            "bind" => self.bind = true,
            "rbind" => (self.bind, self.bind_recursive) = (true, true),
            "remount" => self.remount = true,
            "idmap" => self.idmap = true,
            "ridmap" => (self.idmap, self.idmap_recursive) = (true, true),
            "tmpcopyup" => self.copy_up = true,
            // These options of mount(8) mean nothing to the kernel.
            "defaults" | "nofail" | "auto" | "noauto" | "user" | "nouser" | "_netdev" | "" => (),
            data => self.data.push(data.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_known_option_is_passed_to_the_file_system() {
        let known = Vec::from_iter(known());
        assert_eq!(known.len(), 62);
        assert_eq!(Options::parse(&known).data, [""; 0]);
    }

    fn parse(words: &str) -> Options {
        Options::parse(&words.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn attributes_and_data_are_told_apart() {
        let o = parse("nosuid strictatime mode=755 size=65536k");
        assert_eq!(o.set, attr::MOUNT_ATTR_NOSUID | attr::MOUNT_ATTR_STRICTATIME);
        assert_eq!(o.data, ["mode=755", "size=65536k"]);
        assert!(!o.bind);
    }

    #[test]
    fn a_new_mount_is_changed_only_to_be_read_only() {
        let o = parse("nosuid strictatime mode=755 slave").remaining_changes();
        assert_eq!((o.set, o.clear, o.set_recursive, o.clear_recursive), (0, 0, 0, 0));
        assert_eq!(o.propagation.len(), 1);
        let o = parse("nosuid noexec ro");
        assert_eq!(
            o.initial_attributes(),
            attr::MOUNT_ATTR_NOSUID | attr::MOUNT_ATTR_NOEXEC
        );
        assert_eq!(o.remaining_changes().set, attr::MOUNT_ATTR_RDONLY);
        // Recursive options apply to the mount itself, in any order, because it has no submounts.
        for (words, has) in [
            ("nosuid rsuid", 0),
            ("rnoatime", attr::MOUNT_ATTR_NOATIME),
            ("noatime rstrictatime", attr::MOUNT_ATTR_STRICTATIME),
        ] {
            let o = parse(words);
            assert_eq!(
                (o.initial_attributes(), o.remaining_changes().clear_recursive),
                (has, 0),
                "{words}"
            );
        }
    }

    #[test]
    fn flags_say_all_or_nothing() {
        let flags = |words| parse(words).as_flags();
        let expected = MountFlags::NOSUID | MountFlags::STRICTATIME | MountFlags::NODEV;
        assert_eq!(flags("nosuid,strictatime,nodev,mode=755"), Some(expected));
        assert_eq!(flags("mode=755"), Some(MountFlags::empty()));
        for more in ["ro", "rro", "rexec", "shared", "tmpcopyup"] {
            assert_eq!(flags(more), None, "{more}");
        }
    }

    #[test]
    fn a_later_word_wins() {
        let o = parse("ro rw");
        assert_eq!((o.set, o.clear), (0, attr::MOUNT_ATTR_RDONLY));
        let o = parse("rw ro");
        assert_eq!((o.set, o.clear), (attr::MOUNT_ATTR_RDONLY, 0));
        let flags = |words| parse(words).as_flags().unwrap();
        assert_eq!(flags("sync dirsync async"), MountFlags::DIRSYNC);
        assert_eq!(flags("async sync silent loud"), MountFlags::SYNCHRONOUS);
        assert_eq!(
            u64::from(flags("iversion noiversion iversion").bits()),
            libc::MS_I_VERSION
        );
        assert!(parse("iversion silent nomand size=5").data == ["size=5"]);
    }

    #[test]
    fn a_bind_mount_has_the_attributes_that_are_named_and_no_others() {
        use attr::{
            MOUNT_ATTR__ATIME as ATIME, MOUNT_ATTR_NOATIME as NOATIME, MOUNT_ATTR_NODEV as NODEV,
            MOUNT_ATTR_NODIRATIME as NODIRATIME, MOUNT_ATTR_NOSUID as NOSUID,
            MOUNT_ATTR_NOSYMFOLLOW as NOSYMFOLLOW, MOUNT_ATTR_RDONLY as RDONLY,
        };
        let changes = |o: Options| (o.set, o.clear);
        assert_eq!(changes(parse("bind rprivate").replacing()), (0, 0));
        assert_eq!(changes(parse("bind dev atime").replacing()), (0, ALL));
        assert_eq!(
            changes(parse("bind ro noatime").replacing()),
            (RDONLY | NOATIME, (ALL & !RDONLY) | ATIME | NODIRATIME)
        );
        // In a user namespace.
        let now = RDONLY | NOSUID | NOATIME | NOSYMFOLLOW;
        for words in ["bind rw", "bind suid", "bind relatime", "bind nodiratime"] {
            assert!(parse(words).adding_to(now).is_err(), "{words}");
        }
        let both = parse("bind dev nodev atime noatime").adding_to(now).unwrap();
        assert_eq!(changes(both), (NODEV, NOSYMFOLLOW));
    }

    #[test]
    fn recursive_attributes_are_kept_apart_from_propagation() {
        let o = parse("rbind rro rprivate");
        assert!(o.bind && o.bind_recursive);
        assert_eq!(o.set_recursive, attr::MOUNT_ATTR_RDONLY);
        assert_eq!(
            o.propagation,
            [Propagation {
                kind: libc::MS_PRIVATE,
                recursive: true
            }]
        );
    }
}
