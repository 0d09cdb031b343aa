//! `docker inspect` and `docker network inspect`.

use anyhow::Result;
use serde::Serialize as _;
use serde_json::{Serializer, Value, ser::PrettyFormatter};

use super::{Link, args::InspectArgs, network, template};
use crate::output::{error_chain, say};

/// Describes the named objects. `kind` is `container` or `network`, if the command asks for only one.
pub fn run(link: &Link<'_>, args: &InspectArgs, kind: Option<&str>) -> Result<i32> {
    let own = args.names.iter().map(|name| describe(link, name, kind, args));
    let own = own.collect::<Result<Vec<_>>>()?;
    if own.iter().all(Option::is_none) {
        return link.pass_on();
    }
    let mut objects = Vec::new();
    let mut code = 0;
    for (name, object) in args.names.iter().zip(own) {
        match object.map_or_else(|| link.real.inspect(kind, name), Ok) {
            Ok(object) => objects.push(object),
            Err(error) => {
                eprintln!("{}", error_chain(&error));
                code = 1;
            }
        }
    }
    match args.format.as_deref() {
        None | Some("") => {
            // Scripts search these lines, so they have Docker's indentation.
            let mut text = Vec::new();
            objects.serialize(&mut Serializer::with_formatter(
                &mut text,
                PrettyFormatter::with_indent(b"    "),
            ))?;
            say!("{}", String::from_utf8(text)?);
        }
        Some("json") => say!("{}", Value::from(objects)),
        Some(format) => {
            for object in &objects {
                say!("{}", template::render(format, object, &Value::Null)?);
            }
        }
    }
    Ok(code)
}

/// Returns the description of an object about which skiff knows more than the real program.
fn describe(link: &Link<'_>, name: &str, kind: Option<&str>, args: &InspectArgs) -> Result<Option<Value>> {
    if kind != Some("container") && link.is_kind(name) {
        return network::describe(link);
    }
    match link.node(name) {
        _ if kind == Some("network") => Ok(None),
        Some(node) => Ok(Some(node.describe())),
        None if may_show_networks(args) => network::describe_container(link, name),
        // The real program formats Go's types more exactly.
        None => Ok(None),
    }
}

fn may_show_networks(args: &InspectArgs) -> bool {
    let format = args.format.as_deref().unwrap_or_default();
    format.is_empty() || format.contains("Networks") || format.contains("json")
}
