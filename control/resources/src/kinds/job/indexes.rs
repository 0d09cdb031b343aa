//! Sets of completion indexes, written like `1,3-5,7`.

use std::fmt;

/// A set of completion indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Indexes {
    /// Inclusive ranges in ascending order, with a gap between any two.
    ranges: Vec<(i64, i64)>,
}

/// A malformed list of indexes, with Kubernetes' messages.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexesError {
    /// A range has more than one hyphen.
    #[error(
        "the fragment {0:?} violates the requirement that an index interval can have at most two parts separated by '-'"
    )]
    Hyphens(String),
    /// An index is not a number.
    #[error("cannot convert string to integer for index: {0:?}")]
    NotANumber(String),
    /// An index is not below `completions`.
    #[error("too large index: {0:?}")]
    TooLarge(String),
    /// An index is not above the one before it.
    #[error("non-increasing order, previous: {0}, current: {1}")]
    Order(i64, i64),
}

impl Indexes {
    /// Parses ascending indexes in `[0, completions)`. The empty string is the empty set.
    ///
    /// # Errors
    /// The first malformed, unordered or too large index.
    pub fn parse(text: &str, completions: i64) -> Result<Self, IndexesError> {
        let mut set = Self::default();
        if text.is_empty() {
            return Ok(set);
        }
        let number = |digits: &str| match digits.parse::<i64>() {
            Ok(index) if index < completions => Ok(index),
            Ok(_) => Err(IndexesError::TooLarge(digits.into())),
            Err(_) => Err(IndexesError::NotANumber(digits.into())),
        };
        for range in text.split(',') {
            let (first, last) = match range.split('-').collect::<Vec<_>>()[..] {
                [index] => number(index).map(|index| (index, index))?,
                [first, last] => match (number(first)?, number(last)?) {
                    (first, last) if first >= last => return Err(IndexesError::Order(first, last)),
                    range => range,
                },
                _ => return Err(IndexesError::Hyphens(range.into())),
            };
            match set.ranges.last_mut() {
                Some((_, end)) if *end >= first => return Err(IndexesError::Order(*end, first)),
                Some((_, end)) if *end + 1 == first => *end = last,
                _ => set.ranges.push((first, last)),
            }
        }
        Ok(set)
    }

    /// The number of indexes.
    pub fn count(&self) -> i64 {
        self.ranges.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// Whether `index` is in the set.
    pub fn contains(&self, index: i64) -> bool {
        self.next_absent(index) != index
    }

    /// The lowest index at or above `from` that is not in the set.
    pub fn next_absent(&self, from: i64) -> i64 {
        match self.ranges.get(self.position(from)) {
            Some((first, last)) if *first <= from => last + 1,
            _ => from,
        }
    }

    /// Adds an index.
    pub fn insert(&mut self, index: i64) {
        let start = self.position(index - 1);
        let end = self.ranges.partition_point(|(first, _)| *first <= index + 1);
        let touching = self.ranges.drain(start..end);
        let merged = touching.fold((index, index), |a, b| (a.0.min(b.0), a.1.max(b.1)));
        self.ranges.insert(start, merged);
    }

    /// Removes the indexes at or above `completions`.
    pub fn truncate(&mut self, completions: i64) {
        self.ranges.retain(|(first, _)| *first < completions);
        if let Some((_, last)) = self.ranges.last_mut() {
            *last = (*last).min(completions - 1);
        }
    }

    /// The number of indexes that are in both sets.
    pub fn count_common(&self, other: &Self) -> i64 {
        let in_other = |&(first, last): &(i64, i64)| -> i64 {
            let overlapping = other.ranges[other.position(first)..].iter();
            overlapping
                .take_while(|range| range.0 <= last)
                .map(|range| range.1.min(last) - range.0.max(first) + 1)
                .sum()
        };
        self.ranges.iter().map(in_other).sum()
    }

    /// The position of the first range that ends at or above `index`.
    fn position(&self, index: i64) -> usize {
        self.ranges.partition_point(|(_, last)| *last < index)
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (first, last)) in self.ranges.iter().enumerate() {
            write!(f, "{}{first}", if i == 0 { "" } else { "," })?;
            match last - first {
                0 => {}
                1 => write!(f, ",{last}")?,
                _ => write!(f, "-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn only_three_or_more_consecutive_indexes_print_as_a_range() {
        let set = Indexes::parse("0-1,3,4,5,7", 8).unwrap();
        assert_eq!(set.to_string(), "0,1,3-5,7");
    }

    #[test]
    fn malformed_lists_are_refused() {
        for text in ["1-2-3", "a", "1,", "-1", "8", "2-2", "3,1", "1-4,4"] {
            assert!(Indexes::parse(text, 8).is_err(), "{text}");
        }
    }

    #[test]
    fn operations_agree_with_a_plain_set() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..200 {
            let [(mut a, mut model), (b, other)] = [(); 2].map(|()| {
                let values: Vec<i64> = (0..20).map(|_| rng.random_range(0..30)).collect();
                let mut set = Indexes::default();
                values.iter().for_each(|index| set.insert(*index));
                (set, BTreeSet::from_iter(values))
            });
            a.truncate(25);
            model.retain(|index| *index < 25);
            assert_eq!(Indexes::parse(&a.to_string(), 25).as_ref(), Ok(&a));
            assert_eq!(a.count(), model.len() as i64);
            assert_eq!(a.count_common(&b), model.intersection(&other).count() as i64);
            for from in 0..30 {
                assert_eq!(Some(a.next_absent(from)), (from..40).find(|i| !model.contains(i)));
            }
        }
    }
}
