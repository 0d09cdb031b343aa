//! URLs and hash keys with nginx's variables.

use super::Field;

/// The limit on variables in a template, each of which can expand to a whole request target.
const MAX_VARIABLES: usize = 16;

/// Text with `$name`, `${name}` and `$1` to `$9`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(pub(crate) Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    Text(String),
    Capture(usize),
    Scheme,
    Host,
    Authority,
    Port,
    Target,
    EscapedTarget,
    Path,
    Query,
    QuestionMark,
    Method,
    Client,
}

/// The reason why text is not a valid [`Template`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// The text names a variable that is not implemented.
    #[error("the variable ${0} is not supported")]
    Variable(String),
    /// The text has a character that cannot be part of a request line.
    #[error("it contains a space or a control character")]
    Character,
    /// The text has so many variables that its expansion could be too large.
    #[error("it has more than {MAX_VARIABLES} variables")]
    TooMany,
}

impl std::str::FromStr for Template {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Self, TemplateError> {
        Self::parse(text, variable)
    }
}

impl Template {
    fn parse(
        text: &str,
        mut variable: impl FnMut(&str) -> Result<Piece, TemplateError>,
    ) -> Result<Self, TemplateError> {
        if text.chars().any(|one| one.is_control() || one == ' ') {
            return Err(TemplateError::Character);
        }
        if text.matches('$').count() > MAX_VARIABLES {
            return Err(TemplateError::TooMany);
        }
        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Text(parts.next().unwrap_or_default().to_owned())];
        for part in parts {
            let (name, rest) = match part.as_bytes() {
                [b'1'..=b'9', ..] => part.split_at(1),
                [b'{', ..] => part[1..].split_once('}').unwrap_or((part, "")),
                _ => {
                    let end = part.find(|one: char| !one.is_ascii_alphanumeric() && one != '_');
                    part.split_at(end.unwrap_or(part.len()))
                }
            };
            pieces.extend([variable(name)?, Piece::Text(rest.to_owned())]);
        }
        Ok(Self(pieces))
    }
}

/// The parts of a request whose hash chooses its endpoint. The text is that of a [`Template`], and may also
/// have `$arg_NAME`, `$http_NAME`, `$cookie_NAME` and `$binary_remote_addr`.
#[derive(Clone, Debug, PartialEq)]
pub struct HashKey {
    pub(crate) template: Template,
    /// The names of query parameters.
    pub(crate) parameters: Vec<String>,
    pub(crate) fields: Vec<Field>,
}

impl std::str::FromStr for HashKey {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Self, TemplateError> {
        let mut parameters = Vec::new();
        let mut fields = Vec::new();
        let template = Template::parse(text, |name| {
            match name.split_once('_') {
                Some(("arg", parameter)) => parameters.push(parameter.to_owned()),
                Some(("cookie", cookie)) => fields.push(Field::Cookie(cookie.to_owned())),
                Some(("http", header)) => {
                    let header = header.replace('_', "-").parse();
                    fields.push(Field::Header(
                        header.map_err(|_| TemplateError::Variable(name.to_owned()))?,
                    ));
                }
                _ if name == "binary_remote_addr" => return Ok(Piece::Client),
                _ => return variable(name),
            }
            Ok(Piece::Text(String::new()))
        })?;
        Ok(Self {
            template,
            parameters,
            fields,
        })
    }
}

fn variable(name: &str) -> Result<Piece, TemplateError> {
    Ok(match name {
        "scheme" | "pass_access_scheme" => Piece::Scheme,
        "host" => Piece::Host,
        "http_host" | "best_http_host" => Piece::Authority,
        "server_port" | "pass_port" => Piece::Port,
        "request_uri" => Piece::Target,
        "escaped_request_uri" => Piece::EscapedTarget,
        "uri" => Piece::Path,
        "args" | "query_string" => Piece::Query,
        "is_args" => Piece::QuestionMark,
        "request_method" => Piece::Method,
        "remote_addr" => Piece::Client,
        _ => Piece::Capture(
            name.parse()
                .map_err(|_| TemplateError::Variable(name.to_owned()))?,
        ),
    })
}
