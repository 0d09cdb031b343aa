//! Percentiles of a histogram of durations, for the Service proxy and the Ingress.
//!
//! Each bucket keeps its shortest and its longest duration. A percentile is interpolated between those and
//! not between the bucket's bounds, which lie up to three times apart.

use std::time::Duration;

/// The durations that fell into one bucket, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The number of durations.
    pub count: u64,
    /// The shortest one, or the maximum if there is none.
    pub shortest: u32,
    /// The longest one, or 0 if there is none.
    pub longest: u32,
}

impl Default for Bucket {
    fn default() -> Self {
        Self {
            count: 0,
            shortest: u32::MAX,
            longest: 0,
        }
    }
}

impl From<Duration> for Bucket {
    /// Returns the bucket of one duration, which counts as 71 minutes at most.
    fn from(duration: Duration) -> Self {
        let micros = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX);
        Self {
            count: 1,
            shortest: micros,
            longest: micros,
        }
    }
}

impl Bucket {
    /// Returns the bucket with the durations of both.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            count: self.count + other.count,
            shortest: self.shortest.min(other.shortest),
            longest: self.longest.max(other.longest),
        }
    }
}

/// Returns a percentile in microseconds of buckets in ascending order, or `None` if all are empty.
pub fn percentile(buckets: &[Bucket], percent: u64) -> Option<u64> {
    let total: u64 = buckets.iter().map(|bucket| bucket.count).sum();
    let mut rank = (total * percent).div_ceil(100).max(1);
    for bucket in buckets {
        if rank <= bucket.count {
            let width = u128::from(bucket.longest.saturating_sub(bucket.shortest));
            let offset = width * u128::from(rank - 1) / u128::from(bucket.count - 1).max(1);
            return Some(u64::from(bucket.shortest) + offset as u64);
        }
        rank -= bucket.count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_of_evenly_spread_durations_is_exact_however_wide_their_bucket_is() {
        for step in [0, 1, 1000] {
            let durations = (1..=100).map(|rank| Duration::from_micros(1_230_000 + rank * step));
            let bucket = durations.map(Bucket::from).fold(Bucket::default(), Bucket::merge);
            for percent in 1..=100 {
                assert_eq!(
                    percentile(&[Bucket::default(), bucket], percent),
                    Some(1_230_000 + percent * step)
                );
            }
        }
        assert_eq!(percentile(&[Bucket::default()], 50), None);
    }
}
