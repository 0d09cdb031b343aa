//! The JSONPath of printer columns, in the dialect of client-go's `util/jsonpath`.
//!
//! [`JsonPath::parse`] accepts what client-go parses, and [`JsonPath::first`] finds the value of a cell. In
//! this dialect a missing field finds nothing, but an index out of range or a comparison of different types
//! is an error, which discards whatever else the path has found.

mod parse;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use serde_json::Value;

/// The most values that one evaluation visits. Each union or `..` can multiply the values of the step before
/// it.
const MAX_VISITS: usize = 1 << 18;

/// A parsed path.
#[derive(Debug)]
pub(crate) struct JsonPath(Vec<Step>);

#[derive(Debug)]
enum Step {
    Field(String),
    /// `.*`
    Children,
    /// `..`
    Descendants,
    Slice(Slice),
    /// `[a,b]`
    Union(Vec<JsonPath>),
    /// `[?(path)]`
    Having(JsonPath),
    /// `[?(left operator right)]`
    Comparison {
        left: JsonPath,
        operator: String,
        right: JsonPath,
    },
    Literal(Value),
    /// A bare word, which parses but has no value.
    Word,
}

/// `[start:end:stride]`. A negative bound counts from the end.
#[derive(Debug)]
struct Slice {
    start: i64,
    end: End,
    stride: i64,
}

#[derive(Debug)]
enum End {
    /// The slice is a single index.
    AfterStart,
    Open,
    Before(i64),
}

/// The values that an evaluation may still visit.
struct Budget(usize);

impl Budget {
    /// Counts one visit, or returns `None` if none is left.
    fn spend(&mut self) -> Option<()> {
        self.0 = self.0.checked_sub(1)?;
        Some(())
    }

    fn extend<'a>(
        &mut self,
        found: &mut Vec<&'a Value>,
        values: impl IntoIterator<Item = &'a Value>,
    ) -> Option<()> {
        for value in values {
            self.spend()?;
            found.push(value);
        }
        Some(())
    }
}

impl JsonPath {
    /// Returns the first value that the path finds, unless its evaluation fails.
    pub(crate) fn first<'a>(&'a self, root: &'a Value) -> Option<&'a Value> {
        self.find(&[root], &mut Budget(MAX_VISITS))?.first().copied()
    }

    /// Returns all values that the path finds in `inputs`, or `None` for an error.
    fn find<'a>(&'a self, inputs: &[&'a Value], budget: &mut Budget) -> Option<Vec<&'a Value>> {
        let mut found = Vec::new();
        budget.extend(&mut found, inputs.iter().copied())?;
        for step in &self.0 {
            budget.spend()?;
            found = step.apply(&found, budget)?;
        }
        Some(found)
    }
}

impl Step {
    fn apply<'a>(&'a self, inputs: &[&'a Value], budget: &mut Budget) -> Option<Vec<&'a Value>> {
        let mut found = Vec::new();
        let values = inputs.iter().copied();
        match self {
            Self::Field(name) => budget.extend(&mut found, values.filter_map(|value| value.get(name)))?,
            Self::Children => budget.extend(&mut found, values.flat_map(children))?,
            Self::Descendants => {
                for value in values {
                    descend(value, &mut found, budget)?;
                }
            }
            Self::Slice(slice) => {
                for value in values.filter(|value| !value.is_null()) {
                    let items = slice.range(value.as_array()?)?;
                    // client-go does not look at the lists after one whose range is empty.
                    if items.is_empty() {
                        break;
                    }
                    let stride = usize::try_from(slice.stride).ok().filter(|stride| *stride > 0)?;
                    budget.extend(&mut found, items.iter().step_by(stride))?;
                }
            }
            Self::Union(paths) => {
                for path in paths {
                    found.extend(path.find(inputs, budget)?);
                }
            }
            Self::Having(_) | Self::Comparison { .. } => {
                for value in values {
                    for item in value.as_array()? {
                        if self.keeps(item, budget)? {
                            budget.extend(&mut found, [item])?;
                        }
                    }
                }
            }
            Self::Literal(text @ Value::String(_)) => found.push(text),
            Self::Literal(literal) => budget.extend(&mut found, values.map(|_| literal))?,
            Self::Word => return None,
        }
        Some(found)
    }

    /// Returns whether this filter keeps `item`, or `None` for an error.
    fn keeps(&self, item: &Value, budget: &mut Budget) -> Option<bool> {
        match self {
            // client-go takes an error for a match here.
            Self::Having(path) => Some(path.find(&[item], budget).is_none_or(|found| !found.is_empty())),
            Self::Comparison {
                left,
                operator,
                right,
            } => {
                let left = match left.find(&[item], budget)?[..] {
                    [] => return Some(false),
                    [left] => left,
                    _ => return None,
                };
                match right.find(&[item], budget)?[..] {
                    [] => Some(false),
                    [right] => compare(left, operator, right),
                    _ => None,
                }
            }
            _ => Some(true),
        }
    }
}

impl Slice {
    /// Returns the items between the bounds, or `None` if a bound is out of range.
    fn range<'a>(&self, items: &'a [Value]) -> Option<&'a [Value]> {
        let length = i64::try_from(items.len()).ok()?;
        let absolute = |bound: i64| if bound < 0 { bound + length } else { bound };
        let start = absolute(self.start);
        let end = match self.end {
            End::AfterStart => start.checked_add(1)?,
            End::Open => length,
            End::Before(end) => absolute(end),
        };
        if start == end {
            return Some(&[]);
        }
        items.get(usize::try_from(start).ok()?..usize::try_from(end).ok()?)
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(|members| members.values());
    members.chain(value.as_array().into_iter().flatten())
}

/// Adds `value` and then its descendants, as far as they are objects, lists or strings that are not empty.
fn descend<'a>(value: &'a Value, found: &mut Vec<&'a Value>, budget: &mut Budget) -> Option<()> {
    budget.spend()?;
    if children(value).next().is_some() || value.as_str().is_some_and(|text| !text.is_empty()) {
        found.push(value);
    }
    children(value).try_for_each(|child| descend(child, found, budget))
}

/// Compares two values of one scalar type, of which integers and floats are two. Returns `None` for any
/// others.
fn compare(left: &Value, operator: &str, right: &Value) -> Option<bool> {
    let order = match (left, right) {
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Bool(left), Value::Bool(right)) if matches!(operator, "==" | "!=") => left.cmp(right),
        (Value::Number(left), Value::Number(right)) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => left.cmp(&right),
            (None, None) => left.as_f64()?.partial_cmp(&right.as_f64()?)?,
            _ => return None,
        },
        _ => return None,
    };
    let holds: fn(Ordering) -> bool = match operator {
        "==" => Ordering::is_eq,
        "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return None,
    };
    Some(holds(order))
}
