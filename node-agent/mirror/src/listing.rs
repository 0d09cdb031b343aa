//! Reads the stored listing, and refuses one that does not describe a tree. Later steps rely on these checks.

use std::collections::BTreeMap;

use crate::{
    Error,
    entry::{Entry, Kind, MAX_OPEN_LINKS, MAX_PATH_BYTES, Seed, is_within, order, split},
    error::Result,
    memory::Share,
    record::{Field as _, Reader, Record},
    workspace::{LISTING, Workspace},
    xattr,
};

/// The most hard links to an inode. This is the limit of ext4, which an update must not hit after it is
/// committed.
const MAX_LINKS: u32 = 65_000;
const LINK_BYTES: usize = 40;

pub struct Listing {
    reader: Reader,
    seed: Seed,
    page: Vec<u8>,
    offset: usize,
    /// The previous path, and whether it is a directory.
    previous: Option<(Vec<u8>, bool)>,
    /// The number of links that may still refer to a path, by the path's hash.
    links: BTreeMap<u128, u32>,
    share: Share,
}

impl Listing {
    pub fn open(work: &Workspace) -> Result<Self> {
        Ok(Self {
            reader: work.reader(LISTING)?,
            seed: work.seed,
            page: Vec::new(),
            offset: 0,
            previous: None,
            links: BTreeMap::new(),
            share: Share::default(),
        })
    }

    pub fn next(&mut self) -> Result<Option<Entry>> {
        while self.offset == self.page.len() {
            match self.reader.read()? {
                Record::Page(page) => (self.page, self.offset) = (page, 0),
                Record::End if self.previous.is_some() => return Ok(None),
                _ => return Err(Error::Malformed),
            }
        }
        let mut rest = &self.page[self.offset..];
        let entry = Entry::get(&mut rest).ok_or(Error::Malformed)?;
        self.offset = self.page.len() - rest.len();
        if entry.links > MAX_LINKS {
            return Err(Error::unsupported(
                &entry.path,
                "it has more than 65000 hard links",
            ));
        }
        if !(self.is_in_place(&entry) && self.count_links(&entry) && has_valid_attributes(&entry)) {
            return Err(Error::Malformed);
        }
        self.share.grow_to(self.links.len() * LINK_BYTES)?;
        self.previous = Some((entry.path.clone(), entry.kind == Kind::Dir));
        Ok(Some(entry))
    }

    /// Whether the entry is next in order, and has a plain name in a listed directory.
    fn is_in_place(&self, Entry { path, kind, .. }: &Entry) -> bool {
        let Some((previous, is_dir)) = &self.previous else {
            return path.is_empty() && *kind == Kind::Dir;
        };
        let (parent, name) = split(path);
        !matches!(name, b"" | b"." | b"..")
            && name.len() <= 255
            && !name.contains(&0)
            && !path.starts_with(b"/")
            && path.len() <= MAX_PATH_BYTES
            && order(previous, path).is_lt()
            && is_within(if *is_dir { previous } else { split(previous).0 }, parent)
    }

    /// Counts the names of the entry's inode. Returns false for a link that no earlier entry has announced.
    fn count_links(&mut self, entry: &Entry) -> bool {
        let (first, left) = match &entry.kind {
            Kind::Link(first) => (first, self.links.remove(&self.seed.hash(first))),
            Kind::Dir => return true,
            _ => (&entry.path, Some(entry.links)),
        };
        if let Some(left @ 2..) = left {
            self.links.insert(self.seed.hash(first), left - 1);
        }
        left.is_some() && self.links.len() <= MAX_OPEN_LINKS
    }
}

fn has_valid_attributes(entry: &Entry) -> bool {
    let attributes = &entry.attributes;
    let suits_kind = match entry.kind {
        Kind::Socket | Kind::Device | Kind::Mount => false,
        Kind::Link(_) => *attributes == Default::default(),
        Kind::File => i64::try_from(attributes.size).is_ok(),
        _ => attributes.size == 0,
    };
    suits_kind
        && entry.bytes <= attributes.size
        && attributes.owner.0.max(attributes.owner.1) < u32::MAX
        && attributes.mode <= 0o7777
        && attributes.mtime.1 < 1_000_000_000
        && attributes.xattrs.keys().all(|name| xattr::is_portable(name))
}
