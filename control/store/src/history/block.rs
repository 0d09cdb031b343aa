//! A block of the history: a run of consecutive changes. Versions of an object, and objects of a kind, are so
//! alike that a block compresses to a few percent.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::OnceLock,
};

use bytes::Bytes;

use crate::{Event, Revision, codec, key::folder, stored::is_compressible};

/// The largest weight of a block that is packed. It is limited because a block is unpacked under the lock on
/// the state.
const MAX_PACKED_BYTES: usize = 4 << 20;

/// A run of events, their compressed form, or both. Reading unpacks the events, and they stay until
/// [`Block::release`].
pub(super) struct Block {
    events: OnceLock<VecDeque<Event>>,
    packed: PackedEvents,
    /// The revision of the newest event.
    pub last: Revision,
}

/// The compressed form of a block.
pub(super) enum PackedEvents {
    Untried,
    /// The block is over the limit, or packing would take more memory than it frees: the values are encrypted
    /// or are still in the map.
    TooLarge,
    Zstd {
        bytes: Box<[u8]>,
        plain_len: usize,
        /// The events' keys up to their last `/`.
        folders: Vec<Box<[u8]>>,
    },
}

impl PackedEvents {
    pub fn pack(events: &VecDeque<Event>) -> Self {
        let weight = events.iter().map(super::weight).sum();
        if weight > MAX_PACKED_BYTES {
            return Self::TooLarge;
        }
        let folders: BTreeSet<_> = events.iter().map(|event| folder(&event.entry.key)).collect();
        let mut plain = Vec::with_capacity(weight);
        for event in events {
            codec::put_event(&mut plain, event);
        }
        let replaced = events.iter().flat_map(|event| &event.previous);
        // The map has a compressed copy of an Event, so only the history keeps the plain value alive.
        let copied = events
            .iter()
            .filter(|event| !event.deleted && is_compressible(&event.entry));
        let freed = replaced
            .chain(copied.map(|event| &event.entry))
            .map(|entry| entry.value.len())
            .sum::<usize>()
            + events.len() * size_of::<Event>();
        match zstd::bulk::compress(&plain, 1) {
            Ok(bytes) if bytes.len() < freed => Self::Zstd {
                bytes: bytes.as_slice().into(),
                plain_len: plain.len(),
                folders: folders.into_iter().map(Box::from).collect(),
            },
            _ => Self::TooLarge,
        }
    }

    /// Returns `None` if the block is not packed or is damaged, at which [`Block::events`] panics.
    fn unpack(&self) -> Option<VecDeque<Event>> {
        let Self::Zstd { bytes, plain_len, .. } = self else {
            return None;
        };
        let mut plain = Bytes::from(zstd::bulk::decompress(bytes, *plain_len).ok()?);
        std::iter::from_fn(|| (!plain.is_empty()).then(|| codec::event(&mut plain).ok())).collect()
    }
}

impl Block {
    pub fn new(event: Event) -> Self {
        Self {
            last: event.revision,
            events: VecDeque::from([event]).into(),
            packed: PackedEvents::Untried,
        }
    }

    pub fn events(&self) -> &VecDeque<Event> {
        self.events.get_or_init(|| {
            self.packed
                .unpack()
                .expect("only a packed block releases its events")
        })
    }

    pub fn events_mut(&mut self) -> &mut VecDeque<Event> {
        self.events();
        self.packed = PackedEvents::Untried;
        self.events.get_mut().expect("unpacked above")
    }

    /// Whether a key in the block may have this prefix, judged without unpacking.
    pub fn may_have(&self, prefix: &[u8]) -> bool {
        let PackedEvents::Zstd { folders, .. } = &self.packed else {
            return true;
        };
        let parent = folder(prefix);
        folders
            .iter()
            .any(|folder| folder.starts_with(prefix) || **folder == *parent)
    }

    pub fn is_released(&self) -> bool {
        self.events.get().is_none()
    }

    pub fn can_pack(&self) -> bool {
        !self.is_released() && !matches!(self.packed, PackedEvents::TooLarge)
    }

    /// Returns the events, unless packing them has been tried.
    pub fn untried(&self) -> Option<&VecDeque<Event>> {
        matches!(self.packed, PackedEvents::Untried).then(|| self.events())
    }

    /// Keeps the compressed form of `events`, unless the block has changed since they were copied.
    pub fn set_packed(&mut self, events: &VecDeque<Event>, packed: PackedEvents) {
        if self
            .untried()
            .is_some_and(|now| matches!(packed, PackedEvents::TooLarge) || now == events)
        {
            self.packed = packed;
        }
    }

    /// Takes the events out of a packed block.
    pub fn release(&mut self) -> Option<VecDeque<Event>> {
        match self.packed {
            PackedEvents::Zstd { .. } => self.events.take(),
            PackedEvents::Untried | PackedEvents::TooLarge => None,
        }
    }
}
