//! Replication: the Raft log on disk, proposals, and the loop that applies committed entries.
//!
//! The main path starts at [`Group::propose`]:
//! ```text
//! group.rs   Group::propose ── bytes ──► core/ (owns the RawNode; driver.rs runs it on the thread "raft")
//!                                           │ Ready: entries, hard state
//!                                        writer.rs (thread "raft-log"): all queued writes, one record, one fsync
//!                                           │ persisted              (disk.rs; log.rs on raft-engine, files.rs)
//!            answer ◄── StateMachine::apply ◄┘ committed
//! ```
//! No write is acknowledged, and no vote or append response is sent, before it is on disk. A failed fsync
//! closes the group (writes are refused, the state machine stays readable); a full disk makes it wait.
//!
//! A *group* is a Raft cluster, and a *member* is one of its nodes. A *record* is one atomic, fsynced write
//! to the log. A *checkpoint* is the state machine on the local disk, which allows compaction; a *snapshot*
//! is the state machine as it is sent to another member.

mod confirmed;
pub mod core;
mod decoding;
mod direct;
mod disk;
mod driver;
mod files;
mod freeing;
mod group;
mod log;
mod logger;
mod machine;
mod memory;
mod replay;
mod reserve;
mod roster;
mod storage;
mod transport;
mod writer;

pub use confirmed::accept_loss;
pub use disk::LogError;
pub use files::free_space;
pub use group::{
    Answer, Config, Error, FinalCheckpoint, FirstStart, Group, Leadership, MemberChange, NO_SPACE, OpenError,
    Request, Shared, Stats, change_of,
};
pub use machine::{Attempt, Job, Position, StateMachine};
pub use raft::{SnapshotStatus, eraftpb};
pub use replay::{Replayed, replay};
pub use reserve::ReserveConfig;
pub use roster::{Members, Progress};
pub use transport::{Alone, Transport, decode, encode};
