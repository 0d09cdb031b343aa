//! Matches within a budget of steps.
//!
//! The engines of `regex` take time in proportion to the states times the bytes, and cannot be stopped. That
//! product reaches seconds for one expression, although nearly all matches visit a few states for each byte.
//! So this module walks the NFA and counts.
//!
//! A caller must refuse a request that runs out of steps. If that counted as a mismatch, a client could skip
//! a protected route.

use std::cell::{Cell, RefCell};

use regex_automata::{
    nfa::thompson::{NFA, State, pikevm::PikeVM},
    util::{captures, primitives::StateID},
};

use crate::pattern::Pattern;

/// The budget of one request, which takes about 10 ms. An expression such as `.*name=value.*` takes a tenth
/// of this for 16 KB of cookies.
const MAX_STEPS: usize = 1 << 20;

/// The work that is left for the matches of one request. A step is one visit of a state.
#[derive(Debug)]
pub struct Steps(Cell<usize>);

impl Default for Steps {
    fn default() -> Self {
        Self(Cell::new(MAX_STEPS))
    }
}

impl Steps {
    /// Whether the steps have run out, so that a match was abandoned. The results of all matches with these
    /// steps then mean nothing, and the request must be refused.
    pub fn are_exhausted(&self) -> bool {
        self.0.get() == 0
    }

    /// Takes `count` steps, and returns whether any are left.
    fn spend(&self, count: usize) -> bool {
        self.0.set(self.0.get().saturating_sub(count));
        !self.are_exhausted()
    }
}

/// The groups `$0` to `$9` of a match.
#[derive(Debug)]
pub struct Captures<'a> {
    value: &'a [u8],
    /// The positions of the groups. `None` for a literal prefix, whose only group is the match.
    groups: Option<captures::Captures>,
}

impl<'a> Captures<'a> {
    /// Returns the text of a group, or `None` if it took no part in the match.
    pub fn get(&self, number: usize) -> Option<&'a [u8]> {
        match &self.groups {
            Some(groups) => Some(&self.value[groups.get_group(number)?]),
            None => (number == 0).then_some(self.value),
        }
    }
}

impl Pattern {
    /// Whether `value` matches. The result is `false` if the steps run out.
    pub fn matches(&self, value: &[u8], steps: &Steps) -> bool {
        match &self.0.nfa {
            Some(nfa) => {
                SCRATCH.with_borrow_mut(|scratch| scratch.search(nfa, value, steps, SearchEnd::FirstMatch))
            }
            None => steps.spend(1) && value.starts_with(self.as_str().as_bytes()),
        }
    }

    /// Returns the groups of the match in `value`. Returns `None` if there is no match, or if the steps run
    /// out.
    pub fn captures<'a>(&self, value: &'a [u8], steps: &Steps) -> Option<Captures<'a>> {
        let Some(nfa) = &self.0.nfa else {
            return self.matches(value, steps).then(|| Captures {
                value: &value[..self.as_str().len()],
                groups: None,
            });
        };
        // `PikeVM` cannot be stopped, so its work is paid for first. It visits no more states than a search
        // to the end of the value does. For a short value, the worst case fits the budget without that
        // search.
        let worst = nfa.states().len().saturating_mul(value.len() + 1);
        let fits = if worst < steps.0.get() {
            steps.spend(worst)
        } else {
            SCRATCH.with_borrow_mut(|scratch| scratch.search(nfa, value, steps, SearchEnd::End))
        };
        if !fits {
            return None;
        }
        let engine = PikeVM::new_from_nfa(nfa.clone()).ok()?;
        let mut groups = engine.create_captures();
        engine.captures(&mut engine.create_cache(), value, &mut groups);
        groups.is_match().then_some(Captures {
            value,
            groups: Some(groups),
        })
    }
}

thread_local! {
    static SCRATCH: RefCell<Scratch> = RefCell::default();
}

/// The point at which a search stops.
#[derive(Clone, Copy, PartialEq)]
enum SearchEnd {
    FirstMatch,
    End,
}

/// The memory of a search. It grows to a few words for each state of the largest expression.
#[derive(Default)]
struct Scratch {
    /// The states to visit at the present byte, and at the next.
    now: Vec<StateID>,
    next: Vec<StateID>,
    /// For each state, the last round that visited it. Every byte of every search has a new round, so nothing
    /// is ever cleared.
    visited: Vec<u64>,
    round: u64,
}

impl Scratch {
    /// Returns whether `value` matches and the steps have sufficed.
    fn search(&mut self, nfa: &NFA, value: &[u8], steps: &Steps, until: SearchEnd) -> bool {
        self.visited.resize(self.visited.len().max(nfa.states().len()), 0);
        self.now.clear();
        self.next.clear();
        self.now.push(nfa.start_unanchored());
        let mut has_match = false;
        for at in 0..=value.len() {
            let (visits, is_match) = self.advance(nfa, value, at);
            has_match |= is_match;
            if !steps.spend(visits) {
                return false;
            }
            if self.now.is_empty() || has_match && until == SearchEnd::FirstMatch {
                break;
            }
        }
        has_match
    }

    /// Moves all states over the byte at `at`. Returns the number of visits, and whether a match ends before
    /// that byte.
    fn advance(&mut self, nfa: &NFA, value: &[u8], at: usize) -> (usize, bool) {
        self.round += 1;
        let mut visits = 0;
        let mut is_match = false;
        while let Some(id) = self.now.pop() {
            visits += 1;
            if std::mem::replace(&mut self.visited[id], self.round) == self.round {
                continue;
            }
            match nfa.state(id) {
                State::ByteRange { trans } => {
                    if trans.matches(value, at) {
                        self.next.push(trans.next);
                    }
                }
                State::Sparse(ranges) => {
                    // The ranges of a class are searched one by one.
                    visits += ranges.transitions.len() / 8;
                    self.next.extend(ranges.matches(value, at));
                }
                State::Dense(table) => self.next.extend(table.matches(value, at)),
                State::Look { look, next } => {
                    if nfa.look_matcher().matches(*look, value, at) {
                        self.now.push(*next);
                    }
                }
                State::Union { alternates } => self.now.extend(alternates),
                State::BinaryUnion { alt1, alt2 } => self.now.extend([alt1, alt2]),
                State::Capture { next, .. } => self.now.push(*next),
                State::Fail => {}
                State::Match { .. } => is_match = true,
            }
        }
        std::mem::swap(&mut self.now, &mut self.next);
        (visits, is_match)
    }
}
