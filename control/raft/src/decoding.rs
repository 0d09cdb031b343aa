//! The only entry to the decoder of `protobuf` 2, for bytes from a peer or from disk. `clippy.toml` bans the
//! others.
//!
//! RUSTSEC-2024-0437 reports a stack overflow when the decoder skips nested groups in an unknown field, and
//! lists every version before 3.7.2. Version 2.28 does not recurse there: it skips one group in a loop, and
//! refuses a group inside it (`skip_group` in its `rt.rs`). No message of Raft contains itself either, so the
//! depth of the stack does not depend on the input.
//!
//! Two dependencies call the decoder themselves, and rest on the same facts: `raft` for a proposed membership
//! change, and `raft-engine` for an entry of the log. The tests below fail if a version that recurses is
//! ever used.

use bytes::Bytes;
use protobuf::{Message, ProtobufError};

/// Decodes one of Raft's messages. Its fields of bytes are slices of `bytes`.
///
/// # Errors
/// The bytes are not such a message, or contain nested groups.
#[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
pub(crate) fn decode<M: Message>(bytes: &Bytes) -> Result<M, ProtobufError> {
    M::parse_from_carllerche_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use protobuf::{CodedOutputStream, error::WireError, wire_format::WireType};
    use raft::{
        RawNode,
        eraftpb::{self, ConfChange, ConfChangeV2, ConfState, Entry, EntryType, HardState, MessageType},
        storage::MemStorage,
    };

    use super::*;

    /// The tag that starts a group in field 100, which none of Raft's messages has.
    const START_GROUP: [u8; 2] = [0xa3, 0x06];
    /// The tag that ends that group.
    const END_GROUP: [u8; 2] = [0xa4, 0x06];
    /// A depth at which any recursion would overflow the stack of a test's thread.
    const DEPTH: usize = 1_000_000;

    /// Returns deeply nested groups, inside the nested messages with the field numbers of `path`.
    fn nested_groups(path: &[u32]) -> Bytes {
        let mut bytes = [START_GROUP.repeat(DEPTH), END_GROUP.repeat(DEPTH)].concat();
        for field in path.iter().rev() {
            let mut outer = Vec::new();
            let mut stream = CodedOutputStream::vec(&mut outer);
            stream.write_bytes(*field, &bytes).unwrap();
            stream.flush().unwrap();
            drop(stream);
            bytes = outer;
        }
        bytes.into()
    }

    #[track_caller]
    fn assert_refused<M: Message>(path: &[u32]) {
        let decoded = decode::<M>(&nested_groups(path));
        let is_refused = matches!(
            decoded,
            Err(ProtobufError::WireError(WireError::UnexpectedWireType(
                WireType::WireTypeStartGroup
            )))
        );
        assert!(is_refused, "{path:?}: {decoded:?}");
    }

    #[test]
    fn deeply_nested_groups_are_refused_in_every_message() {
        // The paths lead to the message itself, an entry, the snapshot, its metadata, and its members.
        for path in [&[][..], &[7], &[9], &[9, 2], &[9, 2, 1]] {
            assert_refused::<eraftpb::Message>(path);
        }
        assert_refused::<Entry>(&[]);
        assert_refused::<HardState>(&[]);
        assert_refused::<ConfState>(&[]);
        assert_refused::<ConfChange>(&[]);
        assert_refused::<ConfChangeV2>(&[]);
        assert_refused::<ConfChangeV2>(&[2]);
    }

    #[test]
    fn a_leader_drops_a_proposed_membership_change_with_deeply_nested_groups() {
        let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut leader = RawNode::new(&raft::Config::new(1), storage, &logger).unwrap();
        leader.campaign().unwrap();
        assert_eq!(leader.raft.state, raft::StateRole::Leader);
        for entry_type in [EntryType::EntryConfChange, EntryType::EntryConfChangeV2] {
            let entry = Entry {
                entry_type,
                data: nested_groups(&[]),
                ..Entry::default()
            };
            let proposal = eraftpb::Message {
                msg_type: MessageType::MsgPropose,
                entries: vec![entry].into(),
                ..eraftpb::Message::default()
            };
            assert_eq!(leader.step(proposal), Err(raft::Error::ProposalDropped));
        }
    }
}
