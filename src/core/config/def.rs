//! Definition of a configuration key: type, default, allowed values, update mode, and whether Ottla
//! supports it.
//!
//! Each key is defined exactly once, in the tables of `super::defs`. DescribeConfigs, the
//! validation of AlterConfigs, the parser of `server.properties`, the constants in [`crate::keys`]
//! and `docs/operating/configs.md` all use these tables.

use std::fmt;

/// Type of a value, as defined by Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Boolean,
    String,
    Int,
    Short,
    Long,
    Double,
    /// Comma-separated.
    List,
    /// Name of a Java class.
    Class,
    /// A string that is never displayed.
    Password,
}

impl Kind {
    /// Name of the type in Kafka's error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        }
    }
}

/// Value of a key that is not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Default {
    /// The key must be set.
    Required,
    /// No value. The meaning depends on the key.
    Null,
    Value(&'static str),
}

impl Default {
    pub const fn value(self) -> Option<&'static str> {
        match self {
            Self::Value(text) => Some(text),
            Self::Required | Self::Null => None,
        }
    }
}

/// Constraint on the values of a key, in addition to its type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Valid {
    Any,
    AtLeast(i64),
    Between(i64, i64),
    BetweenDouble(f64, f64),
    OneOf(&'static [&'static str]),
    OneOfIgnoringCase(&'static [&'static str]),
    /// A list from which duplicates are removed.
    Distinct,
    /// Like `Distinct`, with at least one value.
    NonEmptyDistinct,
    /// Like `Distinct`, limited to these values; can be empty.
    ListOf(&'static [&'static str]),
    /// Like `Distinct`, limited to these values; must not be empty.
    NonEmptyListOf(&'static [&'static str]),
    /// Not null, but possibly empty.
    NonNull,
    NonEmpty,
    GzipLevel,
    /// `partition:broker` pairs or `*`.
    ThrottledReplicas,
    /// `latest`, `earliest`, or `by_duration:` followed by an ISO 8601 duration.
    ShareOffsetReset,
    /// `id@host:port` entries.
    Voters,
    /// `host:port` entries.
    HostPorts,
}

impl fmt::Display for Valid {
    /// Formats the constraint as in Kafka's documentation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::AtLeast(low) => write!(f, "[{low},...]"),
            Self::Between(low, high) => write!(f, "[{low},...,{high}]"),
            Self::BetweenDouble(low, high) => write!(f, "[{low},...,{high}]"),
            Self::OneOf(names) | Self::ListOf(names) | Self::NonEmptyListOf(names) => {
                write!(f, "[{}]", names.join(", "))
            }
            Self::OneOfIgnoringCase(names) => {
                write!(f, "(case insensitive) [{}]", names.join(", "))
            }
            Self::Distinct => f.write_str("any list"),
            Self::NonEmptyDistinct => f.write_str("non-empty list"),
            Self::NonNull => f.write_str("non-null string"),
            Self::NonEmpty => f.write_str("non-empty string"),
            Self::GzipLevel => f.write_str("[1,...,9] or -1"),
            Self::ThrottledReplicas => {
                f.write_str("[partitionId]:[brokerId],[partitionId]:[brokerId],...")
            }
            Self::ShareOffsetReset => f.write_str("[latest, earliest, by_duration:PnDTnHnMn.nS]"),
            Self::Voters => f.write_str("{id}@{host}:{port},..."),
            Self::HostPorts => f.write_str("{host}:{port},..."),
        }
    }
}

/// Importance of a key, as in Kafka's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Importance {
    High,
    Medium,
    Low,
}

/// Dynamic update mode of a broker key (KIP-226). Topic, group and client-metrics keys are always
/// [`Self::ClusterWide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// Requires a restart.
    ReadOnly,
    /// Can be updated dynamically for individual brokers.
    PerBroker,
    /// Can be updated dynamically for individual brokers or as a cluster-wide default.
    ClusterWide,
}

impl UpdateMode {
    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "read-only",
            Self::PerBroker => "per-broker",
            Self::ClusterWide => "cluster-wide",
        }
    }
}

/// Level of support for a key in Ottla.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The value is used.
    Used,
    /// Configures a part that only Apache Kafka has, such as the JVM or its thread pools. Any valid
    /// value is accepted and has no effect.
    NotApplicable,
    /// Validated, stored and described, but not implemented yet. A value other than the default
    /// causes a startup warning.
    Accepted,
}

/// Definition of one configuration key.
#[derive(Clone, Copy, Debug)]
pub struct ConfigDef {
    pub name: &'static str,
    pub kind: Kind,
    pub default: Default,
    pub valid: Valid,
    pub importance: Importance,
    pub update_mode: UpdateMode,
    /// Internal key for Kafka's own tests: accepted, but not shown to clients.
    pub internal: bool,
    pub support: Support,
    /// Description in one sentence, written for Ottla.
    pub doc: &'static str,
}

impl ConfigDef {
    /// Returns whether the value must never be displayed.
    pub const fn is_sensitive(&self) -> bool {
        matches!(self.kind, Kind::Password)
    }

    pub const fn is_read_only(&self) -> bool {
        matches!(self.update_mode, UpdateMode::ReadOnly)
    }
}

/// Declares a table of keys for a resource type, and a module `keys` with a typed constant for each
/// key. Each entry has this form:
///
/// ```text
/// CONSTANT
///     "name" Kind = default,
///     valid, Importance UpdateMode Support,
///     "doc";
/// ```
///
/// The default is a string, `null` or `required`. The word `internal` can follow the support level.
/// For example, this entry declares the constant `keys::NUM_PARTITIONS` of the type `Key<i32>`:
///
/// ```text
/// NUM_PARTITIONS
///     "num.partitions" Int = "1",
///     AtLeast(1), Medium ReadOnly Used,
///     "Number of partitions of topics that are created without one.";
/// ```
macro_rules! config_defs {
    (
        $table:ident for $resource:ident:
        $(
            $constant:ident
                $name:literal $kind:ident = $default:tt,
                $valid:expr, $importance:ident $mode:ident $support:ident $($internal:ident)?,
                $doc:literal;
        )*
    ) => {
        pub static $table: &[$crate::def::ConfigDef] = &[$(*keys::$constant.def,)*];

        /// Typed constants for the keys of one table.
        pub mod keys {
            use $crate::def::Valid::*;
            use $crate::def::config_defs;
            use $crate::keys::{Key, $resource};

            $(#[doc = concat!("`", $name, "`")]
            pub const $constant: Key<config_defs!(@type $kind $default), $resource> = Key {
                def: &$crate::def::ConfigDef {
                    name: $name,
                    kind: $crate::def::Kind::$kind,
                    default: config_defs!(@default $default),
                    valid: $valid,
                    importance: $crate::def::Importance::$importance,
                    update_mode: $crate::def::UpdateMode::$mode,
                    internal: config_defs!(@is_internal $($internal)?),
                    support: $crate::def::Support::$support,
                    doc: $doc,
                },
                types: std::marker::PhantomData,
            };)*
        }
    };

    // Whether the entry has the word `internal`.
    (@is_internal) => { false };
    (@is_internal internal) => { true };

    // The default of a key.
    (@default null) => { $crate::def::Default::Null };
    (@default required) => { $crate::def::Default::Required };
    (@default $text:literal) => { $crate::def::Default::Value($text) };

    // The Rust type of a value. With the default `null`, it is an `Option` of the type that a
    // required key would have. A list is never an `Option`, because it can be empty instead.
    (@type List $default:tt) => { Vec<String> };
    (@type $kind:ident null) => { Option<config_defs!(@type $kind required)> };
    (@type Boolean $default:tt) => { bool };
    (@type Short $default:tt) => { i16 };
    (@type Int $default:tt) => { i32 };
    (@type Long $default:tt) => { i64 };
    (@type Double $default:tt) => { f64 };
    (@type String $default:tt) => { String };
    (@type Class $default:tt) => { String };
    (@type Password $default:tt) => { String };
}
pub(crate) use config_defs;
