//! The merged view of an image's layers, as an overlay mount would show it, without mounting.
//!
//! A layer is unpacked once and shared between images, so a directory that it only implies cannot take owner
//! and mode from the layers below it. The overlay shows a directory as its topmost layer has it. Where that
//! is wrong for an image, the store adds one more layer that holds just those directories
//! ([`inherited_directories`]).
//! Source: Linux, Documentation/filesystems/overlayfs.rst.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    ffi::{OsStr, OsString},
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{CWD, FileType, Mode, Timespec, XattrFlags, lgetxattr, llistxattr, lsetxattr, mknodat},
    io::Errno,
};

use crate::{Image, layer};

/// Symlinks on the way to a file, as many as the kernel follows.
const MAX_SYMLINKS: usize = 40;

/// Owner, mode and extended attributes of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Attributes {
    pub owner: (u32, u32),
    /// With the file type.
    pub mode: u32,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Attributes {
    pub fn read(path: &Path) -> io::Result<Self> {
        let metadata = path.symlink_metadata()?;
        let names = match sized(|buffer| llistxattr(path, buffer)) {
            Err(Errno::OPNOTSUPP) => Vec::new(),
            names => names?,
        };
        let mut xattrs = BTreeMap::new();
        for name in names.split(|byte| *byte == 0) {
            // The SELinux label is the host's.
            if !name.is_empty() && !layer::is_reserved_xattr(name) && name != b"security.selinux" {
                xattrs.insert(name.to_vec(), sized(|buffer| lgetxattr(path, name, buffer))?);
            }
        }
        Ok(Self {
            owner: (metadata.uid(), metadata.gid()),
            mode: metadata.mode(),
            xattrs,
        })
    }
}

/// Reads a list or a value of extended attributes, which have at most 64 KiB. Source: xattr(7).
fn sized(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let mut buffer = vec![0; 64 << 10];
    let length = read(&mut buffer)?;
    Ok(buffer[..length].to_vec())
}

/// Gives `target` the attributes and the mtime of `source`.
fn copy_attributes(source: &Path, target: &Path) -> io::Result<()> {
    let attributes = Attributes::read(source)?;
    let metadata = source.symlink_metadata()?;
    std::os::unix::fs::lchown(target, Some(attributes.owner.0), Some(attributes.owner.1))?;
    if !metadata.is_symlink() {
        fs::set_permissions(target, fs::Permissions::from_mode(attributes.mode))?;
    }
    for (name, value) in &attributes.xattrs {
        match lsetxattr(target, &name[..], value, XattrFlags::empty()) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::PERM) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let time = Timespec {
        tv_sec: metadata.mtime(),
        tv_nsec: metadata.mtime_nsec() as _,
    };
    Ok(layer::set_time(CWD, target.as_os_str(), time)?)
}

/// A directory of the merged view.
#[derive(Clone)]
struct Directory {
    /// The directory's path in each layer that contributes to it, topmost first. Never empty, except for an
    /// image without layers.
    parts: Vec<PathBuf>,
    /// The directory whose content the lowest part hides. An implied opaque directory still inherits its
    /// attributes.
    hidden: Vec<PathBuf>,
}

enum Node {
    Directory(Directory),
    /// Any other file, with its path in the topmost layer.
    File(PathBuf, Metadata),
}

impl Directory {
    /// `layers` come lowest first.
    fn root(layers: &[PathBuf]) -> Self {
        Self::new(layers.iter().rev().cloned().collect())
    }

    fn new(mut parts: Vec<PathBuf>) -> Self {
        let opaque = parts.iter().position(|part| is_opaque(part));
        let hidden = parts.split_off(opaque.map_or(parts.len(), |at| at + 1));
        Self { parts, hidden }
    }

    fn child(&self, name: &OsStr) -> io::Result<Option<Node>> {
        let mut parts = Vec::new();
        for path in self.parts.iter().map(|part| part.join(name)) {
            match path.symlink_metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
                Ok(metadata) if metadata.is_dir() => parts.push(path),
                Ok(metadata) if !parts.is_empty() || is_whiteout(&metadata) => break,
                Ok(metadata) => return Ok(Some(Node::File(path, metadata))),
            }
        }
        Ok((!parts.is_empty()).then(|| Node::Directory(Self::new(parts))))
    }

    /// Names of the entries of all parts whose type passes `filter`. Some may be hidden.
    fn names(&self, filter: impl Fn(fs::FileType) -> bool) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        for part in &self.parts {
            for entry in fs::read_dir(part)? {
                let entry = entry?;
                if filter(entry.file_type()?) {
                    names.insert(entry.file_name());
                }
            }
        }
        Ok(names)
    }

    /// The part whose attributes the directory should have: the topmost that is not implied.
    fn defining_part(&self) -> io::Result<&Path> {
        for part in self.parts.iter().chain(&self.hidden) {
            if !layer::is_implied(&part.symlink_metadata()?) {
                return Ok(part);
            }
        }
        Ok(&self.parts[0])
    }
}

fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

fn is_opaque(directory: &Path) -> bool {
    let marks = ["trusted.overlay.opaque", "user.overlay.opaque"];
    marks
        .iter()
        .any(|mark| lgetxattr(directory, *mark, &mut [0_u8; 1]) == Ok(1))
}

/// Returns the layers to mount, lowest first.
///
/// An overlay refuses a directory that comes twice, so a repeated layer keeps only its topmost place, which
/// hides all that the lower ones would add. An overlay also ignores the opaque mark on a layer's root, so the
/// layers below one are left out.
pub fn mountable(layers: &[PathBuf]) -> Vec<PathBuf> {
    let mut seen = HashSet::new();
    let mut visible = Directory::root(layers).parts;
    visible.retain(|layer| seen.insert(layer.clone()));
    visible.reverse();
    visible
}

/// Finds the directories that an overlay of `layers` would show with wrong attributes, because their topmost
/// layer only implies them. Returns them and their ancestors by relative path, each with the directory that
/// has the right attributes.
pub fn inherited_directories(layers: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let mut sources = BTreeMap::new();
    let mut wrong = HashSet::new();
    let mut pending = vec![(PathBuf::new(), Directory::root(layers))];
    while let Some((path, directory)) = pending.pop() {
        // Below a directory that a single layer has, there is nothing to inherit from.
        if directory.parts.len() < 2 {
            continue;
        }
        for name in directory.names(|kind| kind.is_dir())? {
            let Some(Node::Directory(child)) = directory.child(&name)? else {
                continue;
            };
            let path = path.join(name);
            let source = child.defining_part()?;
            if source != child.parts[0] && Attributes::read(source)? != Attributes::read(&child.parts[0])? {
                wrong.extend(path.ancestors().map(Path::to_owned));
            }
            sources.insert(path.clone(), source.to_owned());
            pending.push((path, child));
        }
    }
    sources.retain(|path, _| wrong.contains(path));
    Ok(sources)
}

/// Makes the result of [`inherited_directories`] in the empty directory `layer`.
pub fn make_directories(layer: &Path, directories: &BTreeMap<PathBuf, PathBuf>) -> io::Result<()> {
    for path in directories.keys() {
        fs::create_dir(layer.join(path))?;
    }
    // Children first: they would inherit default ACLs, and change their parent's mtime.
    let mut children_first = directories.iter().rev();
    children_first.try_for_each(|(path, source)| copy_attributes(source, &layer.join(path)))
}

/// Follows `path` and its symlinks within the image. Returns the absolute path reached and what is there.
fn resolve(layers: &[PathBuf], path: &Path) -> io::Result<(PathBuf, Option<Node>)> {
    let mut reached = PathBuf::from("/");
    // One node per component of `reached`, the root included.
    let mut nodes = vec![Some(Node::Directory(Directory::root(layers)))];
    let mut ahead = path.to_owned();
    let mut symlinks = 0;
    while let Some(component) = ahead.components().next() {
        let mut rest: PathBuf = ahead.components().skip(1).collect();
        match (component, nodes.last()) {
            (Component::RootDir, _) => reached = PathBuf::from("/"),
            (Component::ParentDir, _) => {
                reached.pop();
            }
            (Component::Normal(_), Some(Some(Node::File(..)))) => return Err(Errno::NOTDIR.into()),
            (Component::Normal(name), Some(Some(Node::Directory(directory)))) => {
                match directory.child(name)? {
                    Some(Node::File(link, metadata)) if metadata.is_symlink() => {
                        symlinks += 1;
                        if symlinks > MAX_SYMLINKS {
                            return Err(Errno::LOOP.into());
                        }
                        rest = fs::read_link(link)?.join(rest);
                    }
                    node => {
                        reached.push(name);
                        nodes.push(node);
                    }
                }
            }
            (Component::Normal(name), _) => {
                reached.push(name);
                nodes.push(None);
            }
            (Component::CurDir | Component::Prefix(_), _) => {}
        }
        nodes.truncate(reached.components().count());
        ahead = rest;
    }
    Ok((reached, nodes.pop().flatten()))
}

impl Image {
    /// Returns the absolute path that `path` leads to in the image, following symlinks. It need not exist.
    /// Blocks.
    pub fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(resolve(&self.layers, path)?.0)
    }

    /// Creates `target` as a copy of the image's directory `path`, with owners, modes, times, links and
    /// extended attributes. It is empty if the image has no such path. Blocks.
    ///
    /// # Errors
    /// `NotADirectory` if `path` is a file; `AlreadyExists` if `target` exists.
    pub fn copy_directory(&self, path: &Path, target: &Path) -> io::Result<()> {
        let mut pending = match resolve(&self.layers, path)?.1 {
            None => return fs::create_dir(target),
            Some(Node::File(..)) => return Err(Errno::NOTDIR.into()),
            Some(Node::Directory(directory)) => vec![(directory, target.to_owned())],
        };
        let mut directories = Vec::new();
        let mut linked = HashMap::<u64, PathBuf>::new();
        while let Some((directory, target)) = pending.pop() {
            fs::create_dir(&target)?;
            for name in directory.names(|_| true)? {
                let target = target.join(&name);
                match directory.child(&name)? {
                    None => {}
                    Some(Node::Directory(child)) => pending.push((child, target)),
                    Some(Node::File(source, metadata)) => match linked.get(&metadata.ino()) {
                        Some(first) => fs::hard_link(first, &target)?,
                        None => {
                            copy_file(&source, &metadata, &target)?;
                            linked.extend((metadata.nlink() > 1).then_some((metadata.ino(), target)));
                        }
                    },
                }
            }
            directories.extend(directory.parts.into_iter().next().map(|source| (source, target)));
        }
        let mut children_first = directories.iter().rev();
        children_first.try_for_each(|(source, target)| copy_attributes(source, target))
    }
}

fn copy_file(source: &Path, metadata: &Metadata, target: &Path) -> io::Result<()> {
    if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(source)?, target)?;
    } else if metadata.is_file() {
        io::copy(&mut fs::File::open(source)?, &mut fs::File::create_new(target)?)?;
    } else {
        let kind = FileType::from_raw_mode(metadata.mode());
        mknodat(CWD, target, kind, Mode::empty(), metadata.rdev())?;
    }
    copy_attributes(source, target)
}
