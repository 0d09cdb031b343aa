//! The history of a volume's content. From two lineages alone, [`Lineage::covers`] tells whether one copy has
//! every write of the other.
//!
//! ```text
//! 7c1e:4 ── 90af:12 ──┬── 3b07:2     the volume after a failover
//!                     └── 90af:13    the former owner's, which has diverged
//! ```
//!
//! A *timeline* is a random ID with a count. The count rises when a pod mounts the volume and when a copy is
//! taken. Only the process that began a timeline raises its count, and only from the value that it wrote
//! last. So a disk that was returned to an earlier state continues on a new timeline, and never repeats a
//! count with other data.

mod earlier_releases;

use std::{collections::HashMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::volume::Id;

/// The most timelines that a lineage remembers.
pub const MAX_TIMELINES: usize = 64;
/// The highest count. As a time in milliseconds, it is later than that of any copy.
const END_OF_TIME: u64 = (1 << 44) - 1;

/// A position on a timeline: the timeline's ID and the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation(pub Id, pub u64);

/// The history of one copy. It is written as `INCARNATION FORGOTTEN TIMELINE:COUNT…`, with the oldest
/// timeline first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Lineage {
    /// Identifies the directory that pods last wrote to. The incarnation is new whenever a copy becomes the
    /// volume.
    pub incarnation: Id,
    /// The number of earlier timelines that have been dropped from the list.
    forgotten: u64,
    /// The last generation that the content has on each timeline. There is at least one.
    timelines: Vec<Generation>,
}

/// The error for a text that is not a [`Lineage`].
#[derive(Debug, thiserror::Error)]
#[error("the lineage is invalid")]
pub struct InvalidLineage;

impl Lineage {
    /// Returns the lineage of content that continues nothing. `id` must be new.
    pub fn new(id: Id) -> Self {
        Self {
            incarnation: id,
            forgotten: 0,
            timelines: vec![Generation(id, 1)],
        }
    }

    /// Assembles a lineage from the results of [`Self::timelines`].
    pub fn from_parts(
        incarnation: Id,
        forgotten: u64,
        timelines: Vec<Generation>,
    ) -> Result<Self, InvalidLineage> {
        // The limits keep all sums from overflowing.
        let is_valid = (1..=MAX_TIMELINES).contains(&timelines.len())
            && forgotten <= END_OF_TIME
            && timelines.iter().all(|generation| generation.1 <= END_OF_TIME);
        if !is_valid {
            return Err(InvalidLineage);
        }
        Ok(Self {
            incarnation,
            forgotten,
            timelines,
        })
    }

    /// Returns the latest generation.
    pub fn head(&self) -> Generation {
        self.timelines[self.timelines.len() - 1]
    }

    /// Returns the timelines, oldest first, each with the number of those before it.
    pub fn timelines(&self) -> impl Iterator<Item = (u64, Generation)> {
        (self.forgotten..).zip(self.timelines.iter().copied())
    }

    /// Returns a key by which a lineage sorts after all others that it covers.
    pub fn depth(&self) -> (u64, u64) {
        (self.forgotten + self.timelines.len() as u64, self.head().1)
    }

    /// Whether this content is that of `other`, or has grown from it.
    pub fn covers(&self, other: &Self) -> bool {
        let Generation(timeline, count) = other.head();
        self.timelines
            .iter()
            .any(|own| own.0 == timeline && own.1 >= count)
    }

    /// Whether `other` ends before the oldest timeline that is remembered here, so that it cannot be
    /// compared.
    pub fn is_far_ahead_of(&self, other: &Self) -> bool {
        other.depth().0 <= self.forgotten
    }

    /// Returns the next generation. `written` is the one that this process has recorded last for the volume,
    /// and `id` must be new.
    pub fn next(mut self, written: Option<Generation>, id: Id) -> Self {
        match self.timelines.last_mut() {
            Some(head) if Some(*head) == written => head.1 += 1,
            _ => return self.branched(id),
        }
        self
    }

    /// Returns two lineages: that of a copy which was just taken of a volume with this lineage, and that of
    /// the volume from then on.
    ///
    /// The copy gets a generation of its own. Otherwise an earlier state of the volume's disk would pass for
    /// its equal.
    pub fn fork(self, written: Option<Generation>, id: Id) -> (Self, Self) {
        let copy = self.next(written, id);
        let volume = copy.clone().next(Some(copy.head()), id);
        (copy, volume)
    }

    /// Returns the same history in a directory of the incarnation `id`.
    pub fn with_incarnation(self, id: Id) -> Self {
        Self {
            incarnation: id,
            ..self
        }
    }

    fn branched(mut self, id: Id) -> Self {
        self.timelines.push(Generation(id, 1));
        if self.timelines.len() > MAX_TIMELINES {
            self.timelines.remove(0);
            self.forgotten += 1;
        }
        self
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.incarnation, self.forgotten)?;
        self.timelines
            .iter()
            .try_for_each(|Generation(id, count)| write!(out, " {id}:{count}"))
    }
}

impl FromStr for Lineage {
    type Err = InvalidLineage;

    fn from_str(text: &str) -> Result<Self, InvalidLineage> {
        let parse = || {
            let mut words = text.split(' ');
            let incarnation = words.next()?.parse().ok()?;
            let forgotten = words.next()?.parse().ok()?;
            let timelines = words.take(MAX_TIMELINES + 1).map(|word| {
                let (id, count) = word.split_once(':')?;
                Some(Generation(id.parse().ok()?, count.parse().ok()?))
            });
            Some((incarnation, forgotten, timelines.collect::<Option<_>>()?))
        };
        let (incarnation, forgotten, timelines) = parse().ok_or(InvalidLineage)?;
        Self::from_parts(incarnation, forgotten, timelines)
    }
}

convert_as_text!(Lineage);

/// The generations that several lineages cover together. Through a chain of backups, an ancestry reaches
/// further back than one lineage does.
#[derive(Debug, Default)]
pub struct Ancestry(HashMap<Id, u64>);

impl Ancestry {
    /// Adds these generations, and so all earlier ones on their timelines.
    pub fn add(&mut self, generations: impl IntoIterator<Item = Generation>) {
        for Generation(timeline, count) in generations {
            let known = self.0.entry(timeline).or_default();
            *known = count.max(*known);
        }
    }

    /// Adds all generations that a lineage covers.
    pub fn add_lineage(&mut self, lineage: &Lineage) {
        self.add(lineage.timelines.iter().copied());
    }

    /// Whether the content with this lineage is among the ancestors.
    pub fn covers(&self, lineage: &Lineage) -> bool {
        let Generation(timeline, count) = lineage.head();
        self.0.get(&timeline).is_some_and(|known| *known >= count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_returned_to_an_earlier_state_never_catches_up_with_its_copy() {
        let earlier = Lineage::new(Id(10));
        let (copy, volume) = earlier.clone().fork(Some(earlier.head()), Id(11));
        assert!(volume.covers(&copy) && copy.covers(&earlier));
        assert!(!copy.covers(&volume) && !earlier.covers(&copy));
        let mut restored = earlier.next(Some(volume.head()), Id(12));
        for _ in 0..9 {
            restored = restored.clone().next(Some(restored.head()), Id(13));
            assert!(!restored.covers(&copy) && !copy.covers(&restored));
        }
    }

    #[test]
    fn a_long_history_is_cut_and_says_so() {
        let first = Lineage::new(Id(10));
        let longest = (1..MAX_TIMELINES as u64).fold(first.clone(), |last, id| last.next(None, Id(10 + id)));
        assert!(longest.covers(&first) && !longest.is_far_ahead_of(&first));
        let cut = longest.clone().next(None, Id(9));
        assert!(!cut.covers(&first) && cut.is_far_ahead_of(&first) && cut.covers(&longest));
        assert_eq!(cut.to_string().parse::<Lineage>().unwrap(), cut);
    }

    #[test]
    fn the_text_form_does_not_change_and_is_bounded() {
        let lineage = Lineage::for_old_volume()
            .next(None, Id(0xab))
            .with_incarnation(Id(7));
        assert_eq!(
            lineage.to_string(),
            "0000000000000007 0 0000000000000000:17592186044415 00000000000000ab:1"
        );
        let long = format!("7 0{}", " a:1".repeat(MAX_TIMELINES + 1));
        for text in [
            "",
            "7 0",
            "7 0 a",
            "7 0 a:18446744073709551615",
            "7 18446744073709551615 a:1",
            &long,
        ] {
            assert!(text.parse::<Lineage>().is_err(), "{text}");
        }
    }
}
