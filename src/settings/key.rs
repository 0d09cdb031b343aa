//! The declaration of a setting: how long its value lasts, and what it needs of the machine.

use std::{any::TypeId, sync::LazyLock};

use clap::ValueHint;
use serde::{Deserialize, Serialize};

use super::{JoinArgs, Layer, NodeArgs, ServerArgs, Settings};

/// The setting that closes a machine to the network.
pub const LOCAL_ONLY: &str = "local-only";
/// The setting by which a machine's owner lets `skiff upgrade` replace the binary.
pub const ALLOW_UPGRADES: &str = "allow-upgrades";
/// The flag, and the key of the configuration file, that gives [`LOCAL_ONLY`] the opposite value.
pub const LAN: &str = "lan";

/// How long a value lasts once it has been given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Lifetime {
    /// The cluster's first start fixes the value, and a later start with another one is refused.
    Fixed,
    /// The cluster or the node keeps the value with its data, so no later start repeats it.
    Stored,
    /// Every later start takes the value from the record.
    Remembered,
    /// The value serves one command, and is never written down, because it is a secret or belongs to one.
    Unrecorded,
}

/// The thing that a value names, and that the machine must still have when a later start recalls the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Nothing,
    /// A file or a directory.
    File,
    /// The directory of a file that skiff writes.
    Log,
    /// Addresses to listen on.
    Address,
}

/// The declaration of one field, as [`settings!`] collects it.
pub struct Declaration {
    pub field: &'static str,
    pub lifetime: Lifetime,
    pub needs: Need,
}

/// A struct of settings, which [`settings!`] has defined.
pub trait Section: clap::Args {
    fn declare(all: &mut Vec<Declaration>);
    fn add_values(&self, layer: &mut Layer);
}

/// Defines a struct of settings. Each field is a flag with clap's attributes, followed by
/// `=> LIFETIME` or `=> LIFETIME(NEED)`, which are variants of [`Lifetime`] and [`Need`]. The optional
/// `sections` are further such structs.
macro_rules! settings {
    (@need) => { $crate::settings::key::Need::Nothing };
    (@need $need:ident) => { $crate::settings::key::Need::$need };
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $($(#[$field_meta:meta])* $vis:vis $field:ident: $type:ty => $lifetime:ident $(($need:ident))?,)*
        }
        $(sections { $(pub $section:ident: $section_type:ty,)* })?
    ) => {
        #[derive(clap::Args, Clone)]
        $(#[$meta])*
        pub struct $name {
            $($(#[$field_meta])* $vis $field: $type,)*
            $($(#[command(flatten)] pub $section: $section_type,)*)?
        }

        impl $crate::settings::key::Section for $name {
            fn declare(all: &mut Vec<$crate::settings::key::Declaration>) {
                use $crate::settings::key::{Declaration, Lifetime};
                $(all.push(Declaration {
                    field: stringify!($field),
                    lifetime: Lifetime::$lifetime,
                    needs: $crate::settings::key::settings!(@need $($need)?),
                });)*
                $($(<$section_type>::declare(all);)*)?
            }

            fn add_values(&self, layer: &mut $crate::settings::Layer) {
                use $crate::settings::{Entry, Source, text::Text};
                $(layer.insert(
                    stringify!($field).replace('_', "-"),
                    Entry::new(Text::texts(&self.$field), Source::Default),
                );)*
                $($(self.$section.add_values(layer);)*)?
            }
        }
    };
}

pub(super) use settings;

/// The field of [`Settings`] that a setting belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    Server,
    Node,
    Joining,
}

/// A setting, with its declaration and the facts that follow from its flag.
#[derive(Debug)]
pub struct Key {
    /// The name of the flag, and of the key in the configuration file.
    pub name: String,
    pub lifetime: Lifetime,
    pub needs: Need,
    pub part: Part,
    /// Whether the flag takes no value.
    pub is_switch: bool,
    /// Whether the values are `true` and `false`, as those of a switch are.
    pub is_boolean: bool,
    pub is_path: bool,
    /// The settings that this one excludes.
    conflicts: Vec<String>,
}

static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut parser = Settings::parser();
    parser.build();
    let mut keys = Vec::new();
    let mut add = |part: Part, declare: fn(&mut Vec<Declaration>)| {
        let mut declared = Vec::new();
        declare(&mut declared);
        keys.extend(declared.iter().map(|one| Key::new(&parser, part, one)));
    };
    add(Part::Server, ServerArgs::declare);
    add(Part::Node, NodeArgs::declare);
    add(Part::Joining, JoinArgs::declare);
    keys
});

impl Key {
    fn new(parser: &clap::Command, part: Part, declared: &Declaration) -> Self {
        let arg = parser.get_arguments().find(|arg| arg.get_id() == declared.field);
        let arg = arg.expect("each declared field is an argument");
        let conflicts = parser.get_arg_conflicts_with(arg).into_iter();
        Self {
            name: declared.field.replace('_', "-"),
            lifetime: declared.lifetime,
            needs: declared.needs,
            part,
            is_switch: !arg.get_action().takes_values(),
            is_boolean: arg.get_value_parser().type_id() == TypeId::of::<bool>(),
            is_path: arg.get_value_hint() == ValueHint::AnyPath,
            conflicts: conflicts
                .filter_map(clap::Arg::get_long)
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Returns all settings, in the order of their definitions.
    pub fn all() -> &'static [Self] {
        &KEYS
    }

    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().iter().find(|key| key.name == name)
    }

    /// Whether a server without a node takes this setting.
    pub fn is_for_server(&self) -> bool {
        self.part == Part::Server || self.is_shared()
    }

    /// Whether this is a setting of a node that a server takes too.
    pub(super) fn is_shared(&self) -> bool {
        [LOCAL_ONLY, ALLOW_UPGRADES].contains(&self.name.as_str())
    }

    /// Whether the two settings cannot both have a value.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.conflicts.contains(&other.name) || other.conflicts.contains(&self.name)
    }
}
