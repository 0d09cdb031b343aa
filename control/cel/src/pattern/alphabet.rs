//! Shrinks the Unicode classes of a pattern.
//!
//! The `regex` crate compiles a class into a byte automaton, once for each repetition, so `\p{L}{1,256}`
//! takes over 10 MiB. But a pattern tells only a few groups of characters apart. One representative stands
//! for each group, in the pattern and in the text. It has the UTF-8 length of its group, so the offsets of a
//! match hold in the original text. ASCII stands for itself.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

/// A class with fewer ranges than this is small enough to compile as it is.
const LARGE_CLASS_RANGES: usize = 32;

/// One bit for each set of the pattern that contains a character.
type Membership = u128;

/// The groups of characters that a pattern tells apart.
#[derive(Clone, Debug)]
pub(super) struct Alphabet {
    /// The first character of each interval beyond ASCII, with its representative. Sorted.
    intervals: Vec<(char, char)>,
    representatives: ClassUnicode,
}

impl Alphabet {
    /// Returns `None` for a pattern without a large class, or with more sets than [`Membership`] has bits.
    pub fn for_pattern(hir: &Hir) -> Option<Self> {
        let mut sets = BTreeSet::new();
        collect_sets(hir, &mut sets)?;
        if sets.iter().all(|set| set.len() < LARGE_CLASS_RANGES) {
            return None;
        }
        // `edges` holds the sets that begin or end at each character. An interval also begins where the UTF-8
        // length changes.
        let mut edges: BTreeMap<char, Membership> = [('\u{80}', 0), ('\u{800}', 0), ('\u{10000}', 0)].into();
        for (bit, set) in sets.iter().enumerate() {
            for range in set {
                let after = (range.end()..=char::MAX).nth(1);
                for edge in [range.start()].into_iter().chain(after) {
                    *edges.entry(edge).or_default() ^= 1 << bit;
                }
            }
        }
        let mut membership = 0;
        let mut groups = HashMap::new();
        let mut intervals = Vec::new();
        for (first, toggled) in edges {
            membership ^= toggled;
            if !first.is_ascii() {
                intervals.push((
                    first,
                    *groups.entry((membership, first.len_utf8())).or_insert(first),
                ));
            }
        }
        let ascii = ClassUnicodeRange::new('\0', '\x7f');
        let representatives = ClassUnicode::new(groups.into_values().map(single).chain([ascii]));
        Some(Self {
            intervals,
            representatives,
        })
    }

    /// Returns the heap memory that the alphabet holds.
    pub fn bytes(&self) -> usize {
        self.intervals.capacity() * size_of::<(char, char)>() + size_of_val(self.representatives.ranges())
    }

    pub fn representative(&self, c: char) -> char {
        let after = self.intervals.partition_point(|(first, _)| *first <= c);
        after.checked_sub(1).map_or(c, |index| self.intervals[index].1)
    }

    /// Leaves only representatives in the classes of the pattern. The parser has bounded its depth.
    pub fn reduce(&self, hir: Hir) -> Hir {
        let each = |subs: Vec<Hir>| subs.into_iter().map(|sub| self.reduce(sub)).collect();
        match hir.into_kind() {
            HirKind::Class(Class::Unicode(mut class)) => {
                class.intersect(&self.representatives);
                Hir::class(Class::Unicode(class))
            }
            HirKind::Class(bytes) => Hir::class(bytes),
            HirKind::Empty => Hir::empty(),
            HirKind::Literal(literal) => Hir::literal(literal.0),
            HirKind::Look(look) => Hir::look(look),
            HirKind::Capture(capture) => self.reduce(*capture.sub),
            HirKind::Concat(subs) => Hir::concat(each(subs)),
            HirKind::Alternation(subs) => Hir::alternation(each(subs)),
            HirKind::Repetition(repetition) => {
                let mut sub = Box::new(self.reduce(*repetition.sub));
                // Without a group, `(?:a+)?` would be printed as the lazy `a+?`.
                if matches!(sub.kind(), HirKind::Repetition(_)) {
                    sub = Box::new(Hir::capture(Capture {
                        index: 1,
                        name: None,
                        sub,
                    }));
                }
                Hir::repetition(Repetition { sub, ..repetition })
            }
        }
    }
}

fn single(c: char) -> ClassUnicodeRange {
    ClassUnicodeRange::new(c, c)
}

/// Collects the classes and literal characters that reach beyond ASCII. Returns `None` if there are too many.
fn collect_sets(hir: &Hir, sets: &mut BTreeSet<Vec<ClassUnicodeRange>>) -> Option<()> {
    match hir.kind() {
        HirKind::Class(Class::Unicode(class)) if !class.is_ascii() => {
            sets.insert(class.ranges().to_vec());
        }
        HirKind::Literal(literal) => {
            let characters = str::from_utf8(&literal.0).ok()?.chars();
            sets.extend(characters.filter(|c| !c.is_ascii()).map(|c| vec![single(c)]));
        }
        other => other.subs().iter().try_for_each(|sub| collect_sets(sub, sets))?,
    }
    if sets.len() > Membership::BITS as usize {
        return None;
    }
    Some(())
}
