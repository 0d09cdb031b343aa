//! The OpenAPI keywords that constrain one value.

use std::sync::OnceLock;

use serde_json::{Map, Value};
use skiff_cel::pattern::{self, Pattern};
use skiff_schema::structural::Node;

use super::{Validator, formats};
use crate::{
    FieldError,
    validate::{Errors, Path},
};

/// One keyword.
pub(super) enum Check {
    Required(Vec<String>),
    Enum(Vec<Value>),
    /// The name of a string format, and its test.
    Format(String, fn(&str) -> bool),
    /// Compiled at its first use: most patterns of a large schema never have one.
    Pattern(String, OnceLock<Result<Pattern, pattern::Error>>),
    Bound {
        limit: f64,
        is_maximum: bool,
        exclusive: bool,
    },
    MultipleOf(f64),
    AtLeast(Size, usize),
    AtMost(Size, usize),
    Combine(Combinator, Vec<Validator>),
}

#[derive(Clone, Copy)]
pub(super) enum Size {
    Length,
    Items,
    Properties,
}

#[derive(Clone, Copy)]
pub(super) enum Combinator {
    AllOf,
    AnyOf,
    OneOf,
    Not,
}

/// Checks a value. Null meets every keyword but `enum`, and a string of the wrong length is not matched
/// against the pattern.
pub(super) fn run(checks: &[Check], errors: &mut Errors, path: &Path<'_>, value: &Value) {
    let has_wrong_length = || {
        checks.iter().any(|check| match *check {
            Check::AtLeast(Size::Length, least) => {
                Size::Length.measure(value).is_some_and(|length| length < least)
            }
            Check::AtMost(Size::Length, most) => {
                Size::Length.measure(value).is_some_and(|length| length > most)
            }
            _ => false,
        })
    };
    for check in checks {
        match check {
            Check::Combine(..) if value.is_null() => {}
            Check::Pattern(..) if has_wrong_length() => {}
            _ => check.run(errors, path, value),
        }
    }
}

impl Check {
    /// The name of the format that this checks.
    pub(super) fn format(&self) -> Option<&str> {
        match self {
            Self::Format(name, _) => Some(name),
            _ => None,
        }
    }

    /// The checks of a schema. Unknown keywords and formats are ignored, as in Kubernetes.
    pub(super) fn all(keywords: &Map<String, Value>) -> Vec<Self> {
        keywords
            .iter()
            .filter_map(|(keyword, value)| Self::new(keywords, keyword, value))
            .collect()
    }

    fn new(keywords: &Map<String, Value>, keyword: &str, value: &Value) -> Option<Self> {
        let count = || usize::try_from(value.as_u64()?).ok();
        let bound = |exclusive| {
            let exclusive = keywords.get(exclusive).is_some_and(|flag| *flag == true);
            Some(Self::Bound {
                limit: value.as_f64()?,
                is_maximum: keyword == "maximum",
                exclusive,
            })
        };
        let combine = |combinator, schemas: &[Value]| {
            Self::Combine(
                combinator,
                schemas
                    .iter()
                    .map(|schema| Validator::new(&Node::new(schema)))
                    .collect(),
            )
        };
        Some(match keyword {
            "required" => Self::Required(
                value
                    .as_array()?
                    .iter()
                    .filter_map(|name| Some(name.as_str()?.to_owned()))
                    .collect(),
            ),
            "enum" => Self::Enum(value.as_array().filter(|values| !values.is_empty())?.clone()),
            "format" => Self::Format(value.as_str()?.to_owned(), formats::test(value.as_str()?)?),
            "pattern" => Self::Pattern(value.as_str()?.to_owned(), OnceLock::new()),
            "minimum" => bound("exclusiveMinimum")?,
            "maximum" => bound("exclusiveMaximum")?,
            "multipleOf" => Self::MultipleOf(value.as_f64().filter(|factor| *factor > 0.0)?),
            "minLength" => Self::AtLeast(Size::Length, count()?),
            "maxLength" => Self::AtMost(Size::Length, count()?),
            "minItems" => Self::AtLeast(Size::Items, count()?),
            "maxItems" => Self::AtMost(Size::Items, count()?),
            "minProperties" => Self::AtLeast(Size::Properties, count()?),
            "maxProperties" => Self::AtMost(Size::Properties, count()?),
            "allOf" => combine(Combinator::AllOf, value.as_array()?),
            "anyOf" => combine(Combinator::AnyOf, value.as_array()?),
            "oneOf" => combine(Combinator::OneOf, value.as_array()?),
            "not" => combine(Combinator::Not, std::slice::from_ref(value)),
            _ => return None,
        })
    }

    /// Checks a value. A keyword does not apply to values of another type.
    fn run(&self, errors: &mut Errors, path: &Path<'_>, value: &Value) {
        let should = |errors: &mut Errors, shown: Value, what: String| {
            errors.invalid(path, shown, &format!("{path} in body should {what}"))
        };
        match (self, value) {
            (Self::Required(names), Value::Object(members)) => {
                for name in names.iter().filter(|name| !members.contains_key(*name)) {
                    errors.required(&path.field(name), "");
                }
            }
            (Self::Enum(allowed), _) if !allowed.iter().any(|allowed| is_equal(allowed, value)) => {
                let allowed: Vec<String> = allowed
                    .iter()
                    .map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned))
                    .collect();
                errors.not_supported_value(
                    path,
                    value,
                    &allowed.iter().map(String::as_str).collect::<Vec<_>>(),
                );
            }
            (Self::Format(name, test), Value::String(text)) if !test(text) => {
                errors.type_invalid(
                    path,
                    text,
                    &format!("{path} in body must be of type {name}: {text:?}"),
                );
            }
            (Self::Pattern(source, compiled), Value::String(text)) => {
                match compiled.get_or_init(|| pattern::compile(source)) {
                    Ok(regex) if regex.is_match(text) => {}
                    Ok(_) => should(errors, value.clone(), format!("match '{source}'")),
                    Err(why) => should(
                        errors,
                        value.clone(),
                        format!("match '{source}, but pattern is invalid: {why}'"),
                    ),
                }
            }
            (
                &Self::Bound {
                    limit,
                    is_maximum,
                    exclusive,
                },
                Value::Number(number),
            ) => {
                let whole_limit = (limit.fract() == 0.0).then_some(limit as i128);
                let order = match number.as_i64().zip(whole_limit) {
                    Some((whole, limit)) => i128::from(whole).cmp(&limit),
                    None => number.as_f64().unwrap_or_default().total_cmp(&limit),
                };
                let (is_beyond, side) = if is_maximum {
                    (order.is_gt(), "less")
                } else {
                    (order.is_lt(), "greater")
                };
                if is_beyond || (exclusive && order.is_eq()) {
                    let limit = whole_limit.map_or_else(|| limit.to_string(), |whole| whole.to_string());
                    should(
                        errors,
                        value.clone(),
                        format!(
                            "be {side} than {}{limit}",
                            if exclusive { "" } else { "or equal to " }
                        ),
                    );
                }
            }
            (Self::MultipleOf(factor), Value::Number(number)) => {
                let quotient = number.as_f64().unwrap_or_default() / factor;
                let is_multiple = match number.as_i64() {
                    Some(whole) if factor.fract() == 0.0 => whole % *factor as i64 == 0,
                    _ => (quotient - quotient.round()).abs() <= 1e-9,
                };
                if !is_multiple {
                    should(errors, value.clone(), format!("be a multiple of {factor}"));
                }
            }
            (&Self::AtLeast(size, least), _) => {
                match (size, size.measure(value).filter(|count| *count < least)) {
                    (_, None) => {}
                    (Size::Length, _) => {
                        should(errors, value.clone(), format!("be at least {least} chars long"))
                    }
                    (Size::Items, Some(count)) => {
                        should(errors, count.into(), format!("have at least {least} items"))
                    }
                    (Size::Properties, Some(count)) => {
                        should(errors, count.into(), format!("have at least {least} properties"))
                    }
                }
            }
            (&Self::AtMost(size, most), _) => match (size, size.measure(value).filter(|count| *count > most))
            {
                (_, None) => {}
                (Size::Length, _) => errors.too_long(path, most),
                (_, Some(count)) => errors.too_many(path, count, most),
            },
            (Self::Combine(combinator, schemas), _) => combinator.run(schemas, errors, path, value),
            _ => {}
        }
    }
}

fn is_equal(a: &Value, b: &Value) -> bool {
    a == b || (a.is_f64() != b.is_f64() && a.as_f64().is_some_and(|a| Some(a) == b.as_f64()))
}

impl Size {
    fn measure(self, value: &Value) -> Option<usize> {
        match self {
            Self::Length => Some(value.as_str()?.chars().count()),
            Self::Items => Some(value.as_array()?.len()),
            Self::Properties => Some(value.as_object()?.len()),
        }
    }
}

impl Combinator {
    fn run(self, schemas: &[Validator], errors: &mut Errors, path: &Path<'_>, value: &Value) {
        let attempt = |schema: &Validator| {
            let mut found = Errors::new();
            schema.validate(&mut found, path, value, None);
            Some(found.into_vec()).filter(|found| !found.is_empty())
        };
        let mut failures: Vec<_> = schemas.iter().filter_map(attempt).collect();
        let why = match (self, schemas.len() - failures.len()) {
            _ if schemas.is_empty() => return,
            (Self::AllOf, 0) => "must validate all the schemas (allOf). None validated".to_owned(),
            (Self::AllOf, _) if !failures.is_empty() => "must validate all the schemas (allOf)".to_owned(),
            (Self::AnyOf, 0) => "must validate at least one schema (anyOf)".to_owned(),
            (Self::OneOf, 0) => "must validate one and only one schema (oneOf). Found none valid".to_owned(),
            (Self::OneOf, valid @ 2..) => {
                failures.clear();
                format!("must validate one and only one schema (oneOf). Found {valid} valid alternatives")
            }
            (Self::Not, 1) => "must not validate the schema (not)".to_owned(),
            _ => return,
        };
        errors.invalid(&Path::root(""), "", &format!("\"{path}\" {why}"));
        // Of alternatives, only the closest one explains itself.
        if !matches!(self, Self::AllOf) {
            let lacks_field = |error: &FieldError| error.reason == "FieldValueRequired";
            failures.sort_by_key(|errors| (errors.iter().any(lacks_field), errors.len()));
            failures.truncate(1);
        }
        errors.extend(failures.into_iter().flatten());
    }
}
