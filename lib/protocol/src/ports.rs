//! The rules about ports on which the API, the controllers and the agent must agree.

use std::{fmt, ops::RangeInclusive, str::FromStr};

/// The node ports of a cluster. The API gives each number to one Service, on all nodes. The range is never
/// empty, and never has the port 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodePortRange {
    first: u16,
    last: u16,
}

/// An invalid text of a [`NodePortRange`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PortRangeError {
    #[error("expected FIRST-LAST, FIRST+OFFSET or a single port, as in 30000-32767")]
    Syntax,
    #[error("ports must be between 1 and 65535")]
    OutOfBounds,
    #[error("the range ends before it begins")]
    Reversed,
}

impl NodePortRange {
    /// Returns the ports of the range.
    pub fn ports(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    /// Whether the range has this port.
    pub fn contains(self, port: u16) -> bool {
        self.ports().contains(&port)
    }
}

impl Default for NodePortRange {
    fn default() -> Self {
        Self {
            first: 30000,
            last: 32767,
        }
    }
}

/// Source: `PortRange.Set` in k8s.io/apimachinery. That also accepts the port 0, which a Service cannot have.
impl FromStr for NodePortRange {
    type Err = PortRangeError;

    fn from_str(text: &str) -> Result<Self, PortRangeError> {
        let number = |text: &str| text.parse::<u32>().map_err(|_| PortRangeError::Syntax);
        let text = text.trim();
        let (first, last) = match (text.split_once('-'), text.split_once('+')) {
            (None, None) => (number(text)?, number(text)?),
            (Some((first, last)), None) => (number(first)?, number(last)?),
            (None, Some((first, offset))) => (number(first)?, number(first)?.saturating_add(number(offset)?)),
            (Some(_), Some(_)) => return Err(PortRangeError::Syntax),
        };
        let (Ok(first @ 1..), Ok(last)) = (u16::try_from(first), u16::try_from(last)) else {
            return Err(PortRangeError::OutOfBounds);
        };
        if last < first {
            return Err(PortRangeError::Reversed);
        }
        Ok(Self { first, last })
    }
}

impl fmt::Display for NodePortRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.first, self.last)
    }
}

/// The most `hostIP`s with which a pod may ask for one host port. A node compares the claims on one port with
/// each other.
pub const MAX_HOST_IPS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_node_ports_has_the_three_notations_of_kubernetes() {
        use PortRangeError::{OutOfBounds, Reversed, Syntax};
        for (text, expected) in [
            (" 1-65535 ", Ok("1-65535")),
            ("2000+10", Ok("2000-2010")),
            ("2000", Ok("2000-2000")),
            ("", Err(Syntax)),
            ("2000-", Err(Syntax)),
            ("1-+2", Err(Syntax)),
            ("30000:32767", Err(Syntax)),
            ("0-10", Err(OutOfBounds)),
            ("1-65536", Err(OutOfBounds)),
            ("2+4294967295", Err(OutOfBounds)),
            ("2-1", Err(Reversed)),
        ] {
            let found = text.parse::<NodePortRange>().map(|range| range.to_string());
            assert_eq!(found, expected.map(str::to_owned), "{text}");
        }
    }
}
