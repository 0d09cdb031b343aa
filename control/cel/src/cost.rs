//! Bounds the work, memory and stack of an evaluation.
//!
//! The interpreter's functions are plain function pointers, so the meter is thread-local. Once it is
//! exhausted every further charge fails and the result is discarded: `||` and `exists` cannot absorb the
//! error.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use cel::ExecutionError;
use cel::common::value::{BuiltinRef, Val};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::EvalError;

/// The cost that a request may incur on an async worker: a few milliseconds.
const INLINE_COST: u64 = 20_000;
/// Ends an evaluation whose work the cost model underestimates.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes of a string that cost one unit to read or copy.
const BYTES_PER_UNIT: usize = 16;
/// The deepest value that an expression may build. Copying and dropping a value recurse.
const MAX_VALUE_DEPTH: usize = 128;
/// An upper bound on the stack that the parser and the interpreter use for each level of an expression.
const STACK_PER_LEVEL: usize = if cfg!(debug_assertions) { 64 << 10 } else { 8 << 10 };
/// The stack that may be used on the caller's thread.
const INLINE_STACK: usize = 768 << 10;

thread_local! {
    /// The cost that the running evaluation may still incur. Negative once it is exhausted.
    static REMAINING: Cell<i64> = const { Cell::new(0) };
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The cost that the expressions of one request may incur together. A unit is roughly one operation, as in
/// Kubernetes.
#[derive(Clone, Debug)]
pub struct Budget {
    limit: u64,
    spent: u64,
}

impl Budget {
    /// The most that one expression may cost.
    pub const EXPRESSION: u64 = 1_000_000;
    /// The budget for the rules of a custom resource, or for one binding of an admission policy.
    pub const REQUEST: u64 = 10_000_000;
    /// The budget for the match conditions of a webhook or policy.
    pub const MATCH_CONDITIONS: u64 = 2_500_000;

    /// A budget of `limit` units.
    pub fn new(limit: u64) -> Self {
        Self { limit, spent: 0 }
    }

    /// The cost so far.
    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Runs `work` under the meter. Work that outgrows [`INLINE_COST`] is started again off the async worker.
    pub(crate) fn meter<T: Send>(
        &mut self,
        height: usize,
        work: impl Fn() -> Result<T, ExecutionError> + Sync,
    ) -> Result<T, EvalError> {
        let left = self.limit.saturating_sub(self.spent);
        let limit = left.min(Self::EXPRESSION);
        let attempt = |limit: u64| {
            let outcome = isolated(height, || {
                REMAINING.set(limit as i64);
                DEADLINE.set(Some(Instant::now() + TIMEOUT));
                let result = work();
                u64::try_from(REMAINING.get())
                    .ok()
                    .map(|rest| (result, limit - rest))
            });
            outcome.unwrap_or_else(|| Some((Err(crate::value::failure("internal error")), limit)))
        };
        let is_async =
            Handle::try_current().is_ok_and(|tokio| tokio.runtime_flavor() == RuntimeFlavor::MultiThread);
        let outcome = if is_async {
            attempt(limit.min(INLINE_COST.saturating_sub(self.spent)))
                .or_else(|| tokio::task::block_in_place(|| attempt(limit)))
        } else {
            attempt(limit)
        };
        let Some((result, cost)) = outcome else {
            self.spent += limit;
            return Err(if limit == left {
                EvalError::BudgetSpent
            } else {
                EvalError::CostLimit
            });
        };
        self.spent += cost;
        Ok(result?)
    }
}

/// Runs `work` with enough stack for an expression of this height. Returns `None` if it panics.
pub(crate) fn isolated<T: Send>(height: usize, work: impl FnOnce() -> T + Send) -> Option<T> {
    let stack = height * STACK_PER_LEVEL;
    if stack <= INLINE_STACK {
        return catch_unwind(AssertUnwindSafe(work)).ok();
    }
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(stack + (2 << 20));
        thread.spawn_scoped(scope, work).ok()?.join().ok()
    })
}

/// Charges the running evaluation.
pub(crate) fn charge(cost: u64) -> Result<(), ExecutionError> {
    let remaining = REMAINING.get().saturating_sub_unsigned(cost);
    REMAINING.set(remaining);
    if remaining < 0 {
        return Err(crate::value::failure("cost limit exceeded"));
    }
    Ok(())
}

/// Charges for an iteration of a comprehension, and enforces [`TIMEOUT`].
pub(crate) fn charge_iteration(cost: u64) -> Result<(), ExecutionError> {
    let is_late = DEADLINE.get().is_some_and(|deadline| Instant::now() > deadline);
    charge(if is_late { u64::MAX } else { cost })
}

/// Charges for reading or writing this many bytes.
pub(crate) fn charge_bytes(length: usize) -> Result<(), ExecutionError> {
    charge((length / BYTES_PER_UNIT) as u64)
}

/// Charges for a copy of `value`. Lists and maps that are read in place charge for themselves when they are
/// read.
pub(crate) fn charge_copy(value: &dyn Val) -> Result<(), ExecutionError> {
    fn visit(value: &dyn Val, depth: usize) -> Result<(), ExecutionError> {
        let child = |child: &dyn Val| {
            charge(if depth < MAX_VALUE_DEPTH { 1 } else { u64::MAX })?;
            visit(child, depth + 1)
        };
        match value.as_builtin() {
            BuiltinRef::String(text) => charge_bytes(text.inner().len()),
            BuiltinRef::Bytes(bytes) => charge_bytes(bytes.inner().len()),
            BuiltinRef::List(list) => list.inner().iter().try_for_each(|item| child(item.as_ref())),
            BuiltinRef::Map(map) => map.inner().iter().try_for_each(|(key, item)| {
                child(key.inner())?;
                child(item.as_ref())
            }),
            BuiltinRef::Optional(optional) => optional.option().map_or(Ok(()), child),
            BuiltinRef::Struct(fields) => fields
                .field_values()
                .values()
                .try_for_each(|field| child(field.as_ref())),
            _ => charge_bytes(crate::library::opaque::length(value)),
        }
    }
    visit(value, 0)
}
