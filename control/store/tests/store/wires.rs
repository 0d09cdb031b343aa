//! Three members in one process.

use std::{collections::HashMap, path::Path, sync::Arc};

use parking_lot::Mutex;
use skiff_raft::{
    Transport, change_of,
    eraftpb::{ConfChangeType, Message},
};
use skiff_store::{Config, FirstStart, Store};

/// Carries messages between stores, and keeps them open until it is [cut](Self::cut).
#[derive(Clone, Default)]
pub struct Wires(Arc<Mutex<HashMap<u64, Store>>>);

impl Transport for Wires {
    fn send(&mut self, message: Message) {
        if let Some(store) = self.0.lock().get(&message.to) {
            store.receive(message);
        }
    }
}

impl Wires {
    /// The voters 1, 2 and 3, each in the directory of `dir` that has its number. The first one leads.
    pub async fn connect(&self, dir: &Path, config: &Config) -> Vec<Store> {
        let mut stores: Vec<Store> = Vec::new();
        for member in 1..=3 {
            let config = Config {
                dir: dir.join(member.to_string()),
                member,
                first_start: if member == 1 {
                    FirstStart::Alone
                } else {
                    FirstStart::Join
                },
                ..config.clone()
            };
            let store = Store::open_with(config, self.clone()).await.unwrap();
            self.0.lock().insert(member, store.clone());
            stores.push(store);
        }
        for id in [2, 3] {
            let change = change_of(ConfChangeType::AddNode, id);
            stores[0].change_members(change).await.unwrap();
        }
        stores
    }

    pub fn cut(&self) {
        self.0.lock().clear();
    }
}
