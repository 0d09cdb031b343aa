//! A log in memory, for a group of one that need not survive its process.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};

use crate::{
    disk::{LogDisk, LogError, Record},
    machine::Position,
};

#[derive(Default)]
pub(crate) struct MemoryLog(Mutex<Content>);

#[derive(Default)]
struct Content {
    hard: Option<HardState>,
    base: Option<Position>,
    /// The entries by their index.
    entries: BTreeMap<u64, Entry>,
}

impl LogDisk for MemoryLog {
    fn hard_state(&self) -> Result<Option<HardState>, LogError> {
        Ok(self.0.lock().hard.clone())
    }

    fn base(&self) -> Result<Option<Position>, LogError> {
        Ok(self.0.lock().base.clone())
    }

    fn span(&self) -> Option<(u64, u64)> {
        let entries = &self.0.lock().entries;
        Some((*entries.first_key_value()?.0, *entries.last_key_value()?.0))
    }

    fn entries(&self, low: u64, high: u64, max_bytes: Option<u64>) -> Result<Vec<Entry>, LogError> {
        let content = self.0.lock();
        let mut entries = content
            .entries
            .range(low..high)
            .map(|(_, entry)| entry.clone())
            .collect();
        raft::util::limit_size(&mut entries, max_bytes);
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<Option<u64>, LogError> {
        Ok(self.0.lock().entries.get(&index).map(|entry| entry.term))
    }

    fn append(&self, record: &Record) -> Result<(), LogError> {
        let mut content = self.0.lock();
        // A group of one has no other leader, so its entries never overlap.
        content
            .entries
            .extend(record.entries.iter().map(|entry| (entry.index, entry.clone())));
        if record.hard.is_some() {
            content.hard.clone_from(&record.hard);
        }
        Ok(())
    }

    fn reset(&self, base: &Position, hard: &HardState) -> Result<(), LogError> {
        *self.0.lock() = Content {
            hard: Some(hard.clone()),
            base: Some(base.clone()),
            entries: BTreeMap::new(),
        };
        Ok(())
    }

    fn compact(&self, base: &Position) -> Result<(), LogError> {
        let mut content = self.0.lock();
        content.entries = content.entries.split_off(&(base.index + 1));
        content.base = Some(base.clone());
        Ok(())
    }
}
