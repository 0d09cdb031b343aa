//! The memory that the requests of a client may hold, from their first byte until their response begins.
//!
//! A connection holds a small allowance without taking a lock. The rest comes from a [`MemoryBudget`], in
//! which a client address may hold a part of what is free. So a lone client gets far more than a site needs,
//! and a latecomer still finds room.
//!
//! | budget | one client may hold | beyond it |
//! | --- | --- | --- |
//! | requests | a quarter of what it leaves free; a trusted proxy as much as it leaves | 503, or a close |
//! | unsent response heads and HTTP/2 data | as much as it leaves free | 503, or the stream is reset |
//! | buffers of HTTP/1 connections | as much as it leaves free | a close after the response |
//!
//! `Config::memory` sets the sizes of the budgets.

use std::{collections::HashMap, sync::Arc};

use http::{HeaderMap, Request};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_netns_proxy::accept::ShedCounter;
use skiff_socket::budget::Holder;

use super::{
    Client,
    http::{CONNECTION_WINDOW, MAX_STREAMS, STREAM_WINDOW},
};
use crate::{config::MAX_HEADER_BYTES, refusal::Refusal};

/// The bytes that a connection holds outside the budgets. They cover one usual request, and the descriptor
/// budget bounds their sum.
const ALLOWANCE: usize = 8 * 1024;
/// The bytes that a client may hold however full the budget is. They cover a request with 16 KB of cookies.
const MIN_SHARE: usize = 64 * 1024;
/// The bytes that a client may hold until the budget is overdrawn by half. They cover the window of one
/// HTTP/2 upload, or a few downloads, so that these go on during a flood from dozens of addresses.
const RESERVED_SHARE: usize = STREAM_WINDOW as usize + 2 * MAX_HEADER_BYTES;
/// The memory of a request or a response besides its head, and of a header besides its text.
const REQUEST_BYTES: usize = 2048;
const HEADER_BYTES: usize = 64;

/// The memory accounting of all clients.
pub(crate) struct Memory {
    requests: MemoryBudget,
    /// The response heads and HTTP/2 data that clients have not read. Their budget is separate, so that slow
    /// downloads cause no request to be refused.
    responses: MemoryBudget,
    /// The buffers of HTTP/1 connections, which hyper never shrinks. Without room here, a connection closes
    /// after its response.
    buffers: MemoryBudget,
    pub refused: ShedCounter,
}

impl Memory {
    pub fn new(size: usize) -> Self {
        Self {
            requests: MemoryBudget::new(size, 4),
            responses: MemoryBudget::new(size, 1),
            buffers: MemoryBudget::new(size / 4, 1),
            refused: ShedCounter::new(
                "skiff_ingress_memory_refusals_total",
                "Requests, responses and connections that ended because their client held its share of memory",
            ),
        }
    }

    /// Returns the bytes that all clients hold beyond their allowances.
    pub fn held(&self) -> usize {
        let budgets = [&self.requests, &self.responses, &self.buffers];
        budgets.iter().map(|budget| budget.held.lock().total).sum()
    }
}

/// The memory for one purpose, which all clients share.
struct MemoryBudget {
    size: usize,
    /// A client may hold the free bytes divided by `divisor`.
    divisor: usize,
    held: Mutex<MemoryUsage>,
}

#[derive(Default)]
struct MemoryUsage {
    total: usize,
    /// The bytes of each client. A client that holds nothing has no entry.
    by_client: HashMap<Holder, usize>,
}

/// The client whose share the memory of a connection counts against.
#[derive(Clone, Copy)]
pub(super) struct Payer {
    pub holder: Holder,
    /// Whether the address is known to stand for many clients. It may then hold as much as is free.
    pub is_shared: bool,
}

impl MemoryBudget {
    fn new(size: usize, divisor: usize) -> Self {
        Self {
            size,
            divisor,
            held: Mutex::default(),
        }
    }

    /// Changes the bytes of one connection from `old` to `new`, and returns whether that is allowed. A
    /// decrease is always allowed.
    fn change(&self, payer: Payer, old: usize, new: usize) -> bool {
        let [old, new] = [old, new].map(|bytes| bytes.saturating_sub(ALLOWANCE));
        if old == new {
            return true;
        }
        let mut held = self.held.lock();
        let total = held.total - old + new;
        let own = held.by_client.get(&payer.holder).copied().unwrap_or(0) - old + new;
        let divisor = if payer.is_shared { 1 } else { self.divisor };
        let floor = if total <= self.size + self.size / 2 {
            RESERVED_SHARE
        } else {
            MIN_SHARE
        };
        if new > old && own > floor.max(self.size.saturating_sub(total) / divisor) {
            return false;
        }
        held.total = total;
        match own {
            0 => held.by_client.remove(&payer.holder),
            _ => held.by_client.insert(payer.holder, own),
        };
        true
    }
}

/// The memory accounting of one connection.
pub(super) struct Account {
    payer: Payer,
    /// The bytes of the requests that wait for their response.
    waiting: usize,
    /// An upper bound on the bytes that have been read from the socket and not passed on.
    input: usize,
    /// The number of HTTP/2 request bodies that may have data which no backend has taken.
    unread_bodies: usize,
    /// The bytes charged to the budget of requests for `waiting` and `input`.
    charged: usize,
    /// The bytes of HTTP/2 response data that has not been written, plus `heads`.
    output: usize,
    /// An upper bound on the response heads that have not been written, and the largest of them.
    heads: usize,
    largest_head: usize,
    /// The bytes charged to the budget of buffers: the most that one request or response head has needed.
    buffers: usize,
}

impl Account {
    pub fn new(payer: Payer) -> Self {
        Self {
            payer,
            waiting: 0,
            input: 0,
            unread_bodies: 0,
            charged: 0,
            output: 0,
            heads: 0,
            largest_head: 0,
            buffers: 0,
        }
    }

    /// Counts bytes from the socket.
    pub fn receive(&mut self, memory: &Memory, bytes: usize) -> Result<(), Refusal> {
        self.input += bytes;
        self.charge(memory)
    }

    /// Notes that the input so far has been parsed, after which only unread bodies are still in memory.
    pub fn settle(&mut self, memory: &Memory) {
        if self.unread_bodies == 0 {
            self.input = 0;
        }
        self.release(memory);
    }

    fn needed(&self) -> usize {
        let window = match self.unread_bodies {
            0 => 0,
            _ => CONNECTION_WINDOW as usize,
        };
        self.waiting + self.input.min(MAX_HEADER_BYTES + window)
    }

    fn charge(&mut self, memory: &Memory) -> Result<(), Refusal> {
        let needed = self.needed();
        if !memory.requests.change(self.payer, self.charged, needed) {
            memory.refused.add();
            return Err(Refusal::OverMemory);
        }
        self.charged = needed;
        Ok(())
    }

    fn release(&mut self, memory: &Memory) {
        let kept = self.needed().min(self.charged);
        memory.requests.change(self.payer, self.charged, kept);
        self.charged = kept;
    }

    fn set_output(&mut self, memory: &Memory, output: usize) -> Result<(), Refusal> {
        if !memory.responses.change(self.payer, self.output, output) {
            memory.refused.add();
            return Err(Refusal::OverMemory);
        }
        self.output = output;
        Ok(())
    }

    /// Notes that the buffers of an HTTP/1 connection have held `bytes`, and returns whether the connection
    /// may keep them.
    pub fn keep_buffers(&mut self, memory: &Memory, bytes: usize) -> bool {
        let buffers = self.buffers.max(bytes);
        let has_room = memory.buffers.change(self.payer, self.buffers, buffers);
        if has_room {
            self.buffers = buffers;
        }
        has_room
    }

    pub fn free_buffers(&mut self, memory: &Memory) {
        memory
            .buffers
            .change(self.payer, std::mem::take(&mut self.buffers), 0);
    }

    /// Counts the head of a response, whose headers have this [`size`], until [`Self::flush_heads`].
    pub fn queue_head(&mut self, memory: &Memory, size: usize) -> Result<(), Refusal> {
        let bytes = REQUEST_BYTES + size;
        let largest = self.largest_head.max(bytes);
        // A slow download can keep the socket busy while many heads pass, but only one for each stream can
        // wait.
        let heads = (self.heads + bytes).min(MAX_STREAMS as usize * largest);
        self.set_output(memory, self.output - self.heads + heads)?;
        self.heads = heads;
        self.largest_head = largest;
        Ok(())
    }

    /// Notes that all response heads have been written.
    pub fn flush_heads(&mut self, memory: &Memory) {
        // A decrease is never refused.
        let _ = self.set_output(memory, self.output - self.heads);
        self.heads = 0;
        self.largest_head = 0;
    }

    /// Counts a request until [`Self::end_wait`].
    pub fn begin_wait(&mut self, memory: &Memory, bytes: usize) -> Result<(), Refusal> {
        self.waiting += bytes;
        let charged = self.charge(memory);
        if charged.is_err() {
            self.waiting -= bytes;
        }
        charged
    }

    pub fn end_wait(&mut self, memory: &Memory, bytes: usize) {
        self.waiting -= bytes;
        self.settle(memory);
    }
}

pub(super) fn size(headers: &HeaderMap) -> usize {
    let fields = headers.iter();
    fields
        .map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len())
        .sum()
}

/// Estimates the memory of a request while it waits. Its head counts twice, because a backend or an
/// authentication server gets a copy.
pub(super) fn cost(request: &Request<Incoming>, is_http2: bool) -> usize {
    // An HTTP/1 request has a second table, for the case of its header names.
    let spellings = if is_http2 { 0 } else { request.headers().len() };
    let headers = 2 * (size(request.headers()) + spellings * HEADER_BYTES);
    let uri = request.uri();
    let target = uri.path_and_query().map_or(0, |target| target.as_str().len())
        + uri.authority().map_or(0, |authority| authority.as_str().len());
    // The body of an HTTP/1 request fills at most one buffer. `UnreadBody` counts that of an HTTP/2 request.
    let body = match request.body().size_hint().upper() {
        _ if is_http2 => 0,
        Some(length) => length.min(MAX_HEADER_BYTES as u64) as usize,
        None => MAX_HEADER_BYTES,
    };
    REQUEST_BYTES + headers + 2 * (target + request.method().as_str().len()) + body
}

/// The body of an HTTP/2 request. A client can fill the flow-control window while nothing reads it.
pub(crate) struct UnreadBody {
    client: Arc<Client>,
    /// Whether the body counts in [`Account::unread_bodies`].
    is_unread: bool,
}

impl UnreadBody {
    pub(super) fn new(client: &Arc<Client>) -> Self {
        client.activity.lock().account.unread_bodies += 1;
        Self {
            client: Arc::clone(client),
            is_unread: true,
        }
    }

    /// Notes that `bytes` have been passed on, and that more may be buffered.
    pub fn took(&mut self, bytes: usize) -> Result<(), Refusal> {
        let account = &mut self.client.activity.lock().account;
        if !self.is_unread {
            self.is_unread = true;
            account.unread_bodies += 1;
        }
        account.input = account.input.saturating_sub(bytes);
        account.charge(self.client.memory())
    }

    /// Notes that none of the body is buffered.
    pub fn drained(&mut self) {
        if std::mem::take(&mut self.is_unread) {
            let account = &mut self.client.activity.lock().account;
            account.unread_bodies -= 1;
            account.settle(self.client.memory());
        }
    }
}

impl Drop for UnreadBody {
    fn drop(&mut self) {
        self.drained();
    }
}

/// HTTP/2 response data, which counts against its client until it has been written or discarded.
pub(super) struct UnsentData {
    client: Arc<Client>,
    data: bytes::Bytes,
}

impl UnsentData {
    pub fn new(client: &Arc<Client>, data: bytes::Bytes) -> Result<Self, Refusal> {
        let account = &mut client.activity.lock().account;
        account.set_output(client.memory(), account.output + data.len())?;
        Ok(Self {
            client: Arc::clone(client),
            data,
        })
    }
}

impl AsRef<[u8]> for UnsentData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for UnsentData {
    fn drop(&mut self) {
        let account = &mut self.client.activity.lock().account;
        // A decrease is never refused.
        let _ = account.set_output(self.client.memory(), account.output - self.data.len());
    }
}
