//! The streams between members, byte for byte as release 0.1.0 sends them.

use skiff_api::members::StreamKind;
use skiff_raft::eraftpb::{Entry, Message, MessageType};
use tokio::io::AsyncReadExt as _;

use super::{snapshot, stream};

const RAFT_STREAM: &[u8] = include_bytes!("../../tests/golden/v1/raft-stream");
const SNAPSHOT_HEAD: &[u8] = include_bytes!("../../tests/golden/v1/snapshot-stream-head");

fn message(kind: MessageType) -> Message {
    Message {
        msg_type: kind,
        from: 1,
        to: 2,
        term: 3,
        ..Message::default()
    }
}

fn raft_messages() -> [Message; 2] {
    let mut append = message(MessageType::MsgAppend);
    append.index = 40;
    append.log_term = 2;
    append.commit = 39;
    append.entries.push(Entry {
        term: 3,
        index: 41,
        data: "transaction".into(),
        context: "proposal".into(),
        ..Entry::default()
    });
    [append, message(MessageType::MsgHeartbeat)]
}

fn snapshot_message() -> Message {
    let mut message = message(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = 41;
    metadata.term = 3;
    metadata.mut_conf_state().voters = vec![1, 3];
    metadata.mut_conf_state().learners = vec![2];
    message
}

#[tokio::test]
async fn the_raft_stream_is_unchanged() {
    assert_eq!(StreamKind::Raft.protocol(), "skiff-raft/1");
    let (sender, mut queue) = tokio::sync::mpsc::channel(2);
    for message in raft_messages() {
        sender.send(message).await.unwrap();
    }
    drop(sender);
    let (ours, mut theirs) = tokio::io::duplex(1024);
    stream::write(Box::new(ours), &mut queue).await.unwrap();
    let mut sent = Vec::new();
    theirs.read_to_end(&mut sent).await.unwrap();
    assert_eq!(sent, RAFT_STREAM);

    let mut recorded = RAFT_STREAM;
    for message in raft_messages() {
        let frame = stream::read_frame(&mut recorded, 1024).await.unwrap();
        assert_eq!(skiff_raft::decode(&frame).unwrap(), message);
    }
}

#[tokio::test]
async fn the_snapshot_stream_is_unchanged() {
    assert_eq!(StreamKind::Snapshot.protocol(), "skiff-snapshot/1");
    assert_eq!(
        snapshot::head(&snapshot_message(), 70_000).unwrap(),
        SNAPSHOT_HEAD
    );

    let mut recorded = SNAPSHOT_HEAD;
    let frame = stream::read_frame(&mut recorded, 1024).await.unwrap();
    assert_eq!(skiff_raft::decode(&frame).unwrap(), snapshot_message());
    assert_eq!(recorded.read_u64().await.unwrap(), 70_000);
}
