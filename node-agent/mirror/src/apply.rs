//! The sweeps through a plan that need no source. Each can be interrupted anywhere and repeated, even after a
//! later one has begun.

use rustix::fs::{OFlags, renameat};

use crate::{
    Control, Error,
    blocks::{BLOCK, Blocks},
    crash_point,
    disk::Flusher,
    entry::{Entry, Kind},
    error::{Context as _, Result},
    node::Node,
    record::{Reader, Record},
    workspace::{BALLAST, JOURNAL, PLAN, Workspace},
};

/// Removes the paths that the source lacks.
pub fn remove_extra(work: &Workspace, control: &Control) -> Result<()> {
    let mut plan = work.reader(PLAN)?;
    let mut cursor = work.tree.cursor();
    loop {
        match plan.read()? {
            Record::Remove(path) => {
                control.check()?;
                cursor.node(&path)?.remove()?;
            }
            Record::End => return Ok(()),
            _ => {}
        }
    }
}

/// Creates the hard links, and then sets the attributes of directories, because all other work changes their
/// times.
pub fn finish_tree(work: &Workspace, control: &Control) -> Result<()> {
    for is_linking in [true, false] {
        let mut plan = work.reader(PLAN)?;
        let mut cursor = work.tree.cursor();
        let mut other = work.tree.cursor();
        while let Some(step) = plan.step()? {
            control.check()?;
            let entry = &step.entry;
            match &entry.kind {
                Kind::Link(first) if is_linking => cursor.node(&entry.path)?.link_to(other.node(first)?)?,
                Kind::Dir if !is_linking => cursor.node(&entry.path)?.set_attributes(entry)?,
                _ => {}
            }
        }
    }
    Ok(())
}

/// Carries out a committed update.
pub fn redo(work: &Workspace) -> Result<()> {
    let control = Control::default();
    remove_extra(work, &control)?;
    work.remove(&[BALLAST])?;
    let mut plan = work.reader(PLAN)?;
    let mut journal = work.reader(JOURNAL)?;
    let mut cursor = work.tree.cursor();
    let mut name = String::new();
    let mut flusher = Flusher::new(Some(&work.stage));
    while let Some(step) = plan.step()? {
        let entry = &step.entry;
        if matches!(entry.kind, Kind::Link(_)) {
            continue;
        }
        let node = cursor.node(&entry.path)?;
        let staged = work.staged(entry, &mut name);
        // A new inode that is missing from the stage has already been installed.
        if step.is_new && staged.stat()?.is_some() {
            node.remove()?;
            crash_point();
            renameat(staged.dir, staged.name, node.dir, node.name).at("install", &entry.path)?;
        }
        if entry.kind == Kind::File {
            patch(entry, node, staged, &mut journal, &mut flusher)?;
        }
        if !step.is_new && entry.kind != Kind::Dir {
            node.set_attributes(entry)?;
        }
    }
    finish_tree(work, &control)
}

fn patch(
    entry: &Entry,
    node: Node<'_>,
    staged: Node<'_>,
    journal: &mut Reader,
    flusher: &mut Flusher<'_>,
) -> Result<()> {
    let path = &entry.path;
    let size = entry.attributes.size;
    let file = Blocks::new(node.open(OFlags::WRONLY)?, size);
    let mut changes = None;
    let mut buffer = Vec::new();
    file.resize().at("resize", path)?;
    loop {
        crash_point();
        match journal.read()? {
            Record::Hole(block) => file.clear(block).at("write", path)?,
            Record::Staged(block) => {
                let changes = match &mut changes {
                    Some(open) => open,
                    None => changes.insert(Blocks::new(staged.open(OFlags::RDONLY)?, size)),
                };
                let bytes = changes.read(block, 1, &mut buffer).at("read", path)?;
                file.write(block, bytes, entry.is_sparse()).at("write", path)?;
                flusher
                    .wrote(&file.file, block * BLOCK, bytes.len() as u64)
                    .at("write", path)?;
            }
            Record::Filled(filled, _) if filled == *path => {
                return flusher.end_file(&file.file).at("write", path);
            }
            _ => return Err(Error::Malformed),
        }
    }
}
