//! Lets image pulls read the files of a node that is a machine of its own.

use std::{fs::File, io, os::fd::AsFd as _, path::Path};

use rustix::fs::{Mode, OFlags};
use skiff_image::NodeFiles;
use skiff_sys::path::open_in_root;

/// Returns the files of the machine whose tree is at `root`. The kernel resolves each path within that tree,
/// which has all the node's mounts. So a link that a pod swaps in cannot lead to the user's own logins.
pub(crate) fn below(root: &Path) -> io::Result<NodeFiles> {
    let root = File::open(root)?;
    Ok(NodeFiles::new(move |path| {
        open_in_root(root.as_fd(), path, OFlags::PATH, Mode::empty())
    }))
}
