//! Compatibility with other versions. The golden files hold the messages and the state file of 0.1.0, one
//! message per line.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    thread::JoinHandle,
};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::supervisor::{
    Event, Pod, Sandbox, check, clean,
    protocol::{Hello, Reply, Request, SOCKET, STATE, VERSION},
    saved::{self, StateFile},
    users,
};
use crate::{container::exec::start_time, error::Failure, wire};

const REQUESTS: &str = include_str!("../../../tests/golden/v1/requests.jsonl");
const STATE_FILE: &str = include_str!("../../../tests/golden/v1/state.json");

/// Makes a message comparable: capability sets have no order, and 0.1.0 ignores the `protocol` that later
/// versions announce.
fn normalize(value: &mut Value) {
    match value {
        Value::Array(items) => {
            if items
                .iter()
                .all(|item| item.as_str().is_some_and(|text| text.starts_with("CAP_")))
            {
                items.sort_by_key(Value::to_string);
            }
            items.iter_mut().for_each(normalize);
        }
        Value::Object(fields) => {
            fields.remove("protocol");
            fields.values_mut().for_each(normalize);
        }
        _ => {}
    }
}

fn assert_same(written: &[u8], golden: &str) {
    let [written, golden] = [written, golden.as_bytes()].map(|bytes| {
        let mut value = serde_json::from_slice(bytes).unwrap();
        normalize(&mut value);
        value
    });
    assert_eq!(written, golden);
}

/// Receives each message in the framing of 0.1.0, and checks that it is sent again with nothing lost or
/// added.
fn round_trip<T: Serialize + DeserializeOwned>(golden: &str) -> Vec<T> {
    let one = |line: &str| {
        let (mut sender, receiver) = UnixStream::pair().unwrap();
        sender.write_all(&(line.len() as u32).to_le_bytes()).unwrap();
        sender.write_all(line.as_bytes()).unwrap();
        let (message, _) = wire::receive::<T>(&receiver).unwrap();
        let encoded = wire::encode(&message).unwrap();
        let (length, body) = encoded.split_at(4);
        assert_eq!(length, (body.len() as u32).to_le_bytes());
        assert_same(body, line);
        message
    };
    golden.lines().map(one).collect()
}

#[test]
fn requests_of_version_1_are_unchanged_and_need_no_newer_supervisor() {
    let requests = round_trip::<Request>(REQUESTS);
    assert_eq!(requests.len(), 16);
    assert!(requests.iter().all(|request| request.required_version() == 1));
}

#[test]
fn replies_and_events_of_version_1_are_unchanged() {
    let replies = round_trip::<Reply>(include_str!("../../../tests/golden/v1/replies.jsonl"));
    let is_version_1 = |reply: &Reply| matches!(reply, Reply::Hello(Hello { protocol: 1, .. }));
    assert!(replies.iter().any(is_version_1));
    round_trip::<Event>(include_str!("../../../tests/golden/v1/events.jsonl"));
}

#[test]
fn spawner_messages_of_version_1_are_unchanged() {
    round_trip::<Sandbox>(include_str!("../../../tests/golden/v1/spawner-requests.jsonl"));
    round_trip::<Result<Hello, Failure>>(include_str!("../../../tests/golden/v1/spawner-replies.jsonl"));
}

#[test]
fn a_request_with_an_unknown_field_is_refused() {
    for (variant, pointer) in [
        ("Run", "/Run"),
        ("Run", "/Run/rootfs/Overlay"),
        ("Exec", "/Exec"),
        ("Kill", "/Kill"),
    ] {
        let prefix = format!("{{\"{variant}\"");
        let line = REQUESTS.lines().find(|line| line.starts_with(&prefix)).unwrap();
        let mut request: Value = serde_json::from_str(line).unwrap();
        request.pointer_mut(pointer).unwrap()["confine"] = json!(true);
        let error = serde_json::from_value::<Request>(request).unwrap_err();
        assert!(error.to_string().contains("unknown field `confine`"), "{error}");
    }
}

/// Answers the two requests of an adoption as a supervisor of this protocol version. Returns whether a third
/// one came.
fn fake_supervisor(dir: &Path, protocol: Option<u32>) -> JoinHandle<io::Result<bool>> {
    let listener = UnixListener::bind(dir.join(SOCKET)).unwrap();
    let pid = std::process::id();
    let mut hello = json!({"pid": pid, "start_time": start_time(pid).unwrap()});
    if let Some(protocol) = protocol {
        hello["protocol"] = json!(protocol);
    }
    std::thread::spawn(move || {
        let (requests, _) = listener.accept()?;
        wire::receive::<Request>(&requests)?;
        wire::send(&requests, &json!({"Hello": hello}), &[])?;
        if protocol <= Some(VERSION) {
            let (events, _) = listener.accept()?;
            wire::receive::<Request>(&events)?;
            wire::send(&events, &Reply::Done, &[])?;
        }
        let is_asked = wire::receive::<Request>(&requests).is_ok();
        if is_asked {
            wire::send(&requests, &Reply::Done, &[])?;
        }
        Ok(is_asked)
    })
}

#[test]
fn a_supervisor_that_announces_no_version_is_adopted() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = fake_supervisor(dir.path(), None);
    Pod::adopt(dir.path()).unwrap().remove("a").unwrap();
    assert!(supervisor.join().unwrap().unwrap());
}

#[test]
fn a_newer_supervisor_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = fake_supervisor(dir.path(), Some(VERSION + 1));
    let error = Pod::adopt(dir.path()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains(SOCKET), "{error}");
    assert!(!supervisor.join().unwrap().unwrap());
}

#[test]
fn a_request_is_not_sent_to_a_supervisor_that_is_too_old_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let supervisor = fake_supervisor(dir.path(), Some(0));
    let error = Pod::adopt(dir.path()).unwrap().remove("a").unwrap_err();
    assert!(error.to_string().contains("recreate the pod"), "{error}");
    assert!(!supervisor.join().unwrap().unwrap());
}

#[test]
fn the_state_file_of_version_1_is_read_whole_and_written_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(STATE), STATE_FILE).unwrap();
    let StateFile::State(state) = saved::read(dir.path()).unwrap() else {
        panic!("the file was not read");
    };
    assert_eq!(state.protocol, 1);
    assert_same(&serde_json::to_vec(&state).unwrap(), STATE_FILE);
}

#[test]
fn a_newer_or_corrupt_state_file_is_refused_and_kept() {
    let newer_protocol = format!(r#"{{"version":1,"protocol":{}}}"#, VERSION + 1);
    for (content, kind) in [
        (r#"{"version":2}"#, ErrorKind::Unsupported),
        (&newer_protocol, ErrorKind::Unsupported),
        (r#"{"version":1}"#, ErrorKind::InvalidData),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(STATE);
        fs::write(&path, content).unwrap();
        for result in [check(dir.path()), clean(dir.path()), users(dir.path()).map(drop)] {
            let error = result.unwrap_err();
            assert_eq!(error.kind(), kind, "{error}");
            let message = error.to_string();
            assert!(
                message.contains(STATE) && message.contains("skiff down"),
                "{message}"
            );
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), content);
    }
}

#[test]
fn a_torn_state_file_is_accepted_only_without_a_supervisor() {
    for content in ["", &STATE_FILE[..100], "\0\0\0\0"] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(STATE), content).unwrap();
        let listener = UnixListener::bind(dir.path().join(SOCKET)).unwrap();
        assert_eq!(clean(dir.path()).unwrap_err().kind(), ErrorKind::InvalidData);
        // Unlike closing, this also takes effect while another test's child holds a copy of the descriptor.
        rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).unwrap();
        check(dir.path()).unwrap();
        clean(dir.path()).unwrap();
        assert!(!dir.path().exists());
    }
}
