//! The result of a scenario.

use std::fmt;

/// The outcome of each growth that a scenario has tried. A growth is one list, or a pair.
#[derive(Debug, Default)]
pub struct Report {
    /// The growths whose cost is proportional to their size.
    pub proportional: usize,
    /// The lists whose size changes no cost of the driver.
    pub unread: usize,
    /// The pairs that no object can have together.
    pub exclusive: usize,
    /// The growths whose cost rises faster than their size, with the limit that keeps it within the budget.
    pub limited: Vec<String>,
    /// The growths whose cost exceeds the budget within the limits.
    pub costly: Vec<String>,
    /// The growths that admission refuses or drops for another reason than a limit, and that so test nothing.
    pub invalid: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} proportional, {} unread, {} exclusive",
            self.proportional, self.unread, self.exclusive
        )?;
        for (title, lines) in [
            ("limited", &self.limited),
            ("COSTLY", &self.costly),
            ("INVALID", &self.invalid),
        ] {
            lines
                .iter()
                .try_for_each(|line| write!(f, "\n  {title} {line}"))?;
        }
        Ok(())
    }
}
