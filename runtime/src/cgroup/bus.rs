//! A minimal D-Bus client for the systemd manager, sufficient for container scopes.
//!
//! The client in `libcgroups` is private, `dbus` binds a C library, and `zbus` is async and larger than the
//! runtime. `rustbus` is small and blocking, but sends its UID to the bus. In the user namespace where a
//! rootless engine runs us, the bus rejects that UID, and `rustbus` accepts no connection that was
//! authenticated in another way.
//!
//! Source: D-Bus Specification, "Message Protocol" and "Authentication Protocol";
//! org.freedesktop.systemd1(5).

use std::{
    env,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::error::{Context, invalid};

/// The longest wait for a reply. It is generous, because the manager is busy at boot.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The limit on a message, far above the size of any reply that we request.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const BUS: &str = "org.freedesktop.DBus";

/// Native byte order, which all peers on this machine use.
const BYTE_ORDER: u8 = if cfg!(target_endian = "little") {
    b'l'
} else {
    b'B'
};

/// The value of a unit property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Value {
    Flag(bool),
    Number(u64),
    Signed(i32),
    Text(String),
    Texts(Vec<String>),
    Pids(Vec<u32>),
    Bytes(Vec<u8>),
}

pub(super) type Properties<'a> = Vec<(&'a str, Value)>;

/// The manager of the system or of a user.
#[derive(Debug)]
pub(super) struct Manager {
    stream: UnixStream,
    /// Whether the socket is a bus. A bus is shared, so we must subscribe to the signals that we want.
    is_bus: bool,
    serial: u32,
    /// Finished jobs and their results.
    ended: Vec<(String, String)>,
}

impl Manager {
    /// Connects through the bus or, without one, to the manager's private socket.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn connect(system: bool) -> io::Result<Self> {
        let mut failed = invalid("cannot find the systemd user instance: XDG_RUNTIME_DIR is not set");
        for (path, is_bus) in sockets(system) {
            let manager = UnixStream::connect(&path).and_then(|stream| Self::handshake(stream, is_bus));
            match manager.context(|| format!("connect to {path:?}")) {
                Err(e) => failed = e,
                done => return done,
            }
        }
        Err(failed)
    }

    /// Authenticates on a connected socket.
    pub fn handshake(mut stream: UnixStream, is_bus: bool) -> io::Result<Self> {
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        // The socket's credentials identify us: inside a user namespace we know only the mapped UID. The
        // lines go in one write, because systemd would ignore a call that it reads together with the last of
        // them.
        stream.write_all(b"\0AUTH EXTERNAL\r\nDATA\r\nBEGIN\r\n")?;
        let mut answer = line(&mut stream)?;
        if answer.starts_with("DATA") {
            answer = line(&mut stream)?;
        }
        if !answer.starts_with("OK") {
            return Err(io::Error::other(format!(
                "D-Bus authentication failed: {}",
                answer.trim_end()
            )));
        }
        let mut manager = Manager {
            stream,
            is_bus,
            serial: 0,
            ended: Vec::new(),
        };
        if is_bus {
            manager.call(BUS, "Hello", "", Writer::default())?;
        }
        Ok(manager)
    }

    /// Returns the parent cgroup of the manager's units, relative to the root of the hierarchy.
    pub fn control_group(&mut self) -> io::Result<String> {
        let mut body = Writer::default();
        body.text(MANAGER);
        body.text("ControlGroup");
        let answer = self.call("org.freedesktop.DBus.Properties", "Get", "ss", body)?;
        let mut answer = Reader::new(&answer);
        answer.signature()?;
        answer.text()
    }

    /// Starts a transient unit, which ends with its last process, and waits for the job.
    pub fn start(&mut self, unit: &str, properties: &Properties<'_>) -> io::Result<()> {
        let mut body = Writer::default();
        body.text(unit);
        body.text("replace");
        body.properties(properties);
        // The list of auxiliary units is empty.
        body.array(8, |_| ());
        self.job("StartTransientUnit", "ssa(sv)a(sa(sv))", body)
    }

    /// Stops a unit and waits for the job.
    pub fn stop(&mut self, unit: &str) -> io::Result<()> {
        let mut body = Writer::default();
        body.text(unit);
        body.text("replace");
        self.job("StopUnit", "ss", body)
    }

    /// Sets properties of a unit for the rest of its lifetime.
    pub fn change(&mut self, unit: &str, properties: &Properties<'_>) -> io::Result<()> {
        let mut body = Writer::default();
        body.text(unit);
        body.u32(true.into());
        body.properties(properties);
        self.call(MANAGER, "SetUnitProperties", "sba(sv)", body).map(drop)
    }

    /// Moves a process into a unit's cgroup.
    pub fn attach(&mut self, unit: &str, pid: u32) -> io::Result<()> {
        let mut body = Writer::default();
        body.text(unit);
        body.text("");
        body.array(4, |body| body.u32(pid));
        self.call(MANAGER, "AttachProcessesToUnit", "ssau", body)
            .map(drop)
    }

    /// Calls a method that queues a job, and waits for the job.
    fn job(&mut self, method: &str, signature: &str, body: Writer) -> io::Result<()> {
        if self.is_bus {
            let mut wanted = Writer::default();
            wanted.text(&format!(
                "type='signal',interface='{MANAGER}',member='JobRemoved'"
            ));
            self.call(BUS, "AddMatch", "s", wanted)?;
        }
        let answer = self.call(MANAGER, method, signature, body)?;
        let job = Reader::new(&answer).text()?;
        loop {
            if let Some((_, result)) = self.ended.iter().find(|(ended, _)| *ended == job) {
                return match &**result {
                    "done" => Ok(()),
                    result => Err(io::Error::other(format!("{method}: {result}"))),
                };
            }
            let message = self.receive()?;
            self.record_signal(&message)?;
        }
    }

    /// Calls a method, and returns the body of the reply.
    fn call(&mut self, interface: &str, method: &str, signature: &str, body: Writer) -> io::Result<Vec<u8>> {
        let (to, path) = if interface == BUS {
            (BUS, "/org/freedesktop/DBus")
        } else {
            ("org.freedesktop.systemd1", "/org/freedesktop/systemd1")
        };
        self.serial += 1;
        let mut message = Writer::default();
        message.bytes.extend([BYTE_ORDER, CALL, 0, 1]);
        message.u32(body.bytes.len() as u32);
        message.u32(self.serial);
        message.array(8, |fields| {
            for (code, kind, text) in [
                (1, "o", path),
                (2, "s", interface),
                (3, "s", method),
                (6, "s", to),
            ] {
                fields.field(code, kind);
                fields.text(text);
            }
            if !signature.is_empty() {
                fields.field(SIGNATURE, "g");
                fields.signature(signature);
            }
        });
        message.align(8);
        message.bytes.extend(body.bytes);
        self.stream.write_all(&message.bytes)?;
        loop {
            let answer = self.receive()?;
            match answer.kind {
                RETURN if answer.answers == self.serial => return Ok(answer.body),
                ERROR if answer.answers == self.serial => {
                    // An error reply need not have a text.
                    let why = Reader::new(&answer.body).text().unwrap_or_default();
                    return Err(io::Error::other(format!("{method}: {why}")));
                }
                _ => self.record_signal(&answer)?,
            }
        }
    }

    /// Records the result in a `JobRemoved` signal, and ignores other messages.
    fn record_signal(&mut self, message: &Message) -> io::Result<()> {
        if message.kind == SIGNAL && message.member == "JobRemoved" {
            let mut body = Reader::new(&message.body);
            body.u32()?;
            let job = body.text()?;
            body.text()?;
            self.ended.push((job, body.text()?));
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<Message> {
        let mut head = [0; 16];
        self.stream.read_exact(&mut head)?;
        let number =
            |at: usize| u32::from_ne_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]) as usize;
        let body = number(4);
        let fields = number(12);
        let size = fields
            .checked_next_multiple_of(8)
            .and_then(|f| f.checked_add(body));
        let size = size.filter(|size| head[0] == BYTE_ORDER && *size <= MAX_MESSAGE_BYTES);
        let mut rest = vec![0; size.ok_or_else(malformed)?];
        self.stream.read_exact(&mut rest)?;
        let mut message = Message {
            kind: head[1],
            body: rest.split_off(rest.len() - body),
            ..Message::default()
        };
        let mut reader = Reader::new(&rest[..fields]);
        while reader.at < fields {
            reader.align(8);
            let code = reader.take(1)?[0];
            match (code, &*reader.signature()?) {
                (MEMBER, "s") => message.member = reader.text()?,
                (REPLY_SERIAL, "u") => message.answers = reader.u32()?,
                (_, "s" | "o") => {
                    reader.text()?;
                }
                (_, "g") => {
                    reader.signature()?;
                }
                (_, "u") => {
                    reader.u32()?;
                }
                _ => return Err(malformed()),
            }
        }
        Ok(message)
    }
}

/// Returns the manager's possible sockets, and whether each is a bus.
fn sockets(system: bool) -> Vec<(PathBuf, bool)> {
    let (variable, directory) = if system {
        ("DBUS_SYSTEM_BUS_ADDRESS", Some(PathBuf::from("/run")))
    } else {
        let directory = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        ("DBUS_SESSION_BUS_ADDRESS", directory)
    };
    let addresses = env::var(variable).unwrap_or_default();
    let named = addresses
        .split(';')
        .filter_map(|address| address.strip_prefix("unix:path=")?.split(',').next())
        .map(|path| (PathBuf::from(path), true));
    let usual = if system { "dbus/system_bus_socket" } else { "bus" };
    let known = directory
        .iter()
        .flat_map(|dir| [(dir.join(usual), true), (dir.join("systemd/private"), false)]);
    named.chain(known).collect()
}

fn line(stream: &mut UnixStream) -> io::Result<String> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        line.push(byte[0]);
        if line.len() > 4096 {
            return Err(malformed());
        }
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed D-Bus message")
}

// Message types and header field codes.
const CALL: u8 = 1;
const RETURN: u8 = 2;
const ERROR: u8 = 3;
const SIGNAL: u8 = 4;
const MEMBER: u8 = 3;
const REPLY_SERIAL: u8 = 5;
const SIGNATURE: u8 = 8;

#[derive(Debug, Default)]
struct Message {
    kind: u8,
    /// Serial number of the call.
    answers: u32,
    member: String,
    body: Vec<u8>,
}

/// Serializes values in the wire format, each aligned to its size.
#[derive(Debug, Default)]
struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    fn align(&mut self, to: usize) {
        self.bytes.resize(self.bytes.len().next_multiple_of(to), 0);
    }

    fn u32(&mut self, number: u32) {
        self.align(4);
        self.bytes.extend(number.to_ne_bytes());
    }

    fn text(&mut self, text: &str) {
        self.u32(text.len() as u32);
        self.bytes.extend(text.as_bytes());
        self.bytes.push(0);
    }

    fn signature(&mut self, signature: &str) {
        self.bytes.push(signature.len() as u8);
        self.bytes.extend(signature.as_bytes());
        self.bytes.push(0);
    }

    /// An array whose elements begin at multiples of `align`.
    fn array(&mut self, align: usize, elements: impl FnOnce(&mut Self)) {
        self.u32(0);
        let size_at = self.bytes.len() - 4;
        self.align(align);
        let first = self.bytes.len();
        elements(self);
        let size = (self.bytes.len() - first) as u32;
        self.bytes[size_at..size_at + 4].copy_from_slice(&size.to_ne_bytes());
    }

    fn field(&mut self, code: u8, kind: &str) {
        self.align(8);
        self.bytes.push(code);
        self.signature(kind);
    }

    fn properties(&mut self, properties: &Properties<'_>) {
        self.array(8, |list| {
            for (name, value) in properties {
                list.align(8);
                list.text(name);
                list.value(value);
            }
        });
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Flag(flag) => {
                self.signature("b");
                self.u32((*flag).into());
            }
            Value::Number(number) => {
                self.signature("t");
                self.align(8);
                self.bytes.extend(number.to_ne_bytes());
            }
            Value::Signed(number) => {
                self.signature("i");
                self.u32(*number as u32);
            }
            Value::Text(text) => {
                self.signature("s");
                self.text(text);
            }
            Value::Texts(texts) => {
                self.signature("as");
                self.array(4, |list| texts.iter().for_each(|text| list.text(text)));
            }
            Value::Pids(pids) => {
                self.signature("au");
                self.array(4, |list| pids.iter().for_each(|pid| list.u32(*pid)));
            }
            Value::Bytes(bytes) => {
                self.signature("ay");
                self.array(1, |list| list.bytes.extend(bytes));
            }
        }
    }
}

/// Deserializes the format of [`Writer`].
#[derive(Debug)]
struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Reader { bytes, at: 0 }
    }

    fn align(&mut self, to: usize) {
        self.at = self.at.next_multiple_of(to);
    }

    fn take(&mut self, count: usize) -> io::Result<&'a [u8]> {
        let end = self.at.checked_add(count).ok_or_else(malformed)?;
        let taken = self.bytes.get(self.at..end).ok_or_else(malformed)?;
        self.at = end;
        Ok(taken)
    }

    fn u32(&mut self) -> io::Result<u32> {
        self.align(4);
        let bytes = self.take(4)?.try_into().map_err(|_| malformed())?;
        Ok(u32::from_ne_bytes(bytes))
    }

    fn string(&mut self, length: usize) -> io::Result<String> {
        let text = self.take(length)?.to_vec();
        self.take(1)?;
        String::from_utf8(text).map_err(|_| malformed())
    }

    fn text(&mut self) -> io::Result<String> {
        let length = self.u32()?;
        self.string(length as usize)
    }

    fn signature(&mut self) -> io::Result<String> {
        let length = self.take(1)?[0];
        self.string(length.into())
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::net::UnixListener, thread};

    use super::*;

    /// A message as a manager sends it.
    fn message(kind: u8, answers: u32, member: &str, body: &Writer) -> Vec<u8> {
        let mut message = Writer::default();
        message.bytes.extend([BYTE_ORDER, kind, 0, 1]);
        message.u32(body.bytes.len() as u32);
        message.u32(7);
        message.array(8, |fields| {
            fields.field(REPLY_SERIAL, "u");
            fields.u32(answers);
            fields.field(MEMBER, "s");
            fields.text(member);
            fields.field(SIGNATURE, "g");
            fields.signature("s");
        });
        message.align(8);
        message.bytes.extend(&body.bytes);
        message.bytes
    }

    /// Answers each call with the next of `answers`, and returns the requests.
    fn manager(listener: UnixListener, answers: Vec<Vec<u8>>) -> thread::JoinHandle<Vec<Vec<u8>>> {
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let asked = [0; 3].map(|_| line(&mut stream).unwrap());
            assert_eq!(asked, ["\0AUTH EXTERNAL\r\n", "DATA\r\n", "BEGIN\r\n"]);
            stream.write_all(b"DATA\r\nOK 1234\r\n").unwrap();
            let mut asked = Vec::new();
            for answer in answers {
                let mut call = vec![0; 4096];
                let length = stream.read(&mut call).unwrap();
                call.truncate(length);
                asked.push(call);
                stream.write_all(&answer).unwrap();
            }
            asked
        })
    }

    #[test]
    fn a_job_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("private");
        let listener = UnixListener::bind(&path).unwrap();
        let removed = |job: &str, result: &str| {
            let mut body = Writer::default();
            body.u32(1);
            [job, "a.scope", result].iter().for_each(|text| body.text(text));
            message(SIGNAL, 0, "JobRemoved", &body)
        };
        let mut job = Writer::default();
        job.text("/job/2");
        let mut refused = Writer::default();
        refused.text("No such unit.");
        let answers = vec![
            [
                message(RETURN, 1, "", &job),
                removed("/job/1", "failed"),
                removed("/job/2", "done"),
            ]
            .concat(),
            // The job may finish before the reply that names it arrives.
            [removed("/job/2", "timeout"), message(RETURN, 2, "", &job)].concat(),
            message(ERROR, 3, "", &refused),
        ];
        let served = manager(listener, answers);
        let mut manager = Manager::handshake(UnixStream::connect(&path).unwrap(), false).unwrap();
        let properties = vec![("PIDs", Value::Pids(vec![5])), ("MemoryMax", Value::Number(9))];
        manager.start("a.scope", &properties).unwrap();
        manager.ended.clear();
        let failed = manager.stop("a.scope").unwrap_err();
        assert_eq!(failed.to_string(), "StopUnit: timeout");
        let failed = manager.attach("a.scope", 5).unwrap_err();
        assert_eq!(failed.to_string(), "AttachProcessesToUnit: No such unit.");
        assert_eq!(served.join().unwrap().len(), 3);
    }

    #[test]
    fn values_lie_at_multiples_of_their_size() {
        let mut body = Writer::default();
        body.properties(&vec![("A", Value::Number(3)), ("B", Value::Bytes(vec![1, 2]))]);
        let size = body.bytes.len() as u32 - 8;
        let mut expected = Vec::new();
        expected.extend(size.to_ne_bytes());
        expected.extend([0; 4]);
        expected.extend(1_u32.to_ne_bytes());
        expected.extend(b"A\0\x01t\0\0\0\0\0\0\0\0");
        expected.extend(3_u64.to_ne_bytes());
        expected.extend(1_u32.to_ne_bytes());
        expected.extend(b"B\0\x02ay\0\0\0");
        expected.extend(2_u32.to_ne_bytes());
        expected.extend([1, 2]);
        assert_eq!(body.bytes, expected);
    }

    #[test]
    fn garbled_messages_are_errors() {
        for bytes in [&[][..], &[5, 0, 0, 0, b'a'], &[255; 8]] {
            assert!(Reader::new(bytes).text().is_err());
        }
    }
}
