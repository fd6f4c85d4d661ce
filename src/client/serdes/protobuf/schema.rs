//! Parses Protobuf schemas with protox, and links them with prost-reflect.
//!
//! Registries accept files that `protoc` rejects, and lack imports that are only used by options.
//! Files are therefore stripped to their messages and enums, and each file can use the types of all
//! other files.
//!
//! `ProtobufSchema::link` prepares the parsed files in four steps:
//!
//! 1. `Reducer` strips each file. The properties of fields that only encoding needs move to
//!    `FieldRules`. The file is renamed to its position in the list.
//! 2. The well-known types are added in the same way.
//! 3. The type of each field is resolved to a full name, or to the placeholder `UNDEFINED`.
//! 4. The original imports are replaced by one generated file, which re-exports all other files.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet,
};
use prost_reflect::{
    DescriptorPool, EnumValueDescriptor, FieldDescriptor, FileDescriptor, MessageDescriptor,
};
use regex::Regex;

use crate::input::{Invalid, full_name};
use crate::json_input::EncodeError;

/// Maximum size of a schema file. The parsed file can be a hundred times larger.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of messages, fields and enum values in all files.
const DEFINITIONS_MAX: usize = 100_000;
/// Maximum number of files in a descriptor set.
const FILES_MAX: usize = 1000;
/// Estimated memory of a definition.
const DEFINITION_BYTES: usize = 1 << 10;

/// Placeholder for types that no file defines. Decoding only fails if a value contains a field of
/// such a type.
pub const UNDEFINED: &str = "ottla.Undefined";
/// Name of the file that imports all others publicly.
const ALL_FILES: &str = "all";

/// Well-known types. They ship with the Protobuf libraries, so registries do not store them.
const WELL_KNOWN: &[&str] = &[
    "syntax = 'proto3'; package google.protobuf;
    message Any { string type_url = 1; bytes value = 2; }
    message Duration { int64 seconds = 1; int32 nanos = 2; }
    message Timestamp { int64 seconds = 1; int32 nanos = 2; }
    message Empty {}
    message FieldMask { repeated string paths = 1; }
    enum NullValue { NULL_VALUE = 0; }
    message Struct { map<string, Value> fields = 1; }
    message Value { oneof kind {
        NullValue null_value = 1; double number_value = 2; string string_value = 3;
        bool bool_value = 4; Struct struct_value = 5; ListValue list_value = 6; } }
    message ListValue { repeated Value values = 1; }
    message DoubleValue { double value = 1; }
    message FloatValue { float value = 1; }
    message Int64Value { int64 value = 1; }
    message UInt64Value { uint64 value = 1; }
    message Int32Value { int32 value = 1; }
    message UInt32Value { uint32 value = 1; }
    message BoolValue { bool value = 1; }
    message StringValue { string value = 1; }
    message BytesValue { bytes value = 1; }",
    "syntax = 'proto3'; package confluent.type;
    message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    "package ottla; message Undefined {}",
];
/// File descriptor of the package `google.type`, which registries also provide. `google_type.py`
/// generates it.
const GOOGLE_TYPE: &[u8] = include_bytes!("google_type.pb");

/// Numbers of the fields of map entries, and of the types in `WELL_KNOWN`.
pub(super) mod field_number {
    pub const ENTRY_KEY: u32 = 1;
    pub const ENTRY_VALUE: u32 = 2;

    pub const ANY_TYPE_URL: u32 = 1;
    pub const ANY_VALUE: u32 = 2;

    // `Timestamp` and `Duration`.
    pub const SECONDS: u32 = 1;
    pub const NANOS: u32 = 2;

    /// The digits without the decimal point, as a big-endian number in two's complement.
    pub const DECIMAL_VALUE: u32 = 1;
    pub const DECIMAL_PRECISION: u32 = 2;
    pub const DECIMAL_SCALE: u32 = 3;

    // The `oneof` of `Value`.
    pub const NULL_VALUE: u32 = 1;
    pub const NUMBER_VALUE: u32 = 2;
    pub const STRING_VALUE: u32 = 3;
    pub const BOOL_VALUE: u32 = 4;
    pub const STRUCT_VALUE: u32 = 5;
    pub const LIST_VALUE: u32 = 6;

    pub const MASK_PATHS: u32 = 1;

    /// The only field of `Struct`, `ListValue`, and wrappers such as `Int64Value`.
    pub const WRAPPED: u32 = 1;
}

/// A parsed Protobuf schema, linked with its imports and the well-known types.
pub struct ProtobufSchema {
    /// The file of the schema itself. Its parent pool contains all other files.
    file: FileDescriptor,
    /// Rules for encoding, by the full name of the field.
    pub(super) rules: HashMap<String, FieldRules>,
    /// Estimated size in memory.
    pub memory_bytes: usize,
}

/// Properties of a field that only encoding needs. The stripped files do not have them.
#[derive(Clone, Copy, Default)]
pub(super) struct FieldRules {
    /// Whether a list of numbers is written as one block.
    pub is_packed: bool,
    /// Whether the default value of a scalar is left out, as in proto3.
    pub omits_default: bool,
    /// Index of the `oneof` in the message.
    pub oneof: Option<i32>,
}

impl FieldRules {
    fn new(field: &FieldDescriptorProto, syntax: &str) -> Self {
        let is_packed_by_default = matches!(syntax, "proto3" | "editions");
        let has_presence = field.oneof_index.is_some() || field.proto3_optional();

        Self {
            is_packed: packed_option(field).unwrap_or(is_packed_by_default),
            omits_default: syntax == "proto3" && !has_presence,
            oneof: field.oneof_index,
        }
    }
}

/// Returns the value of the option `packed`, if the field has it.
fn packed_option(field: &FieldDescriptorProto) -> Option<bool> {
    let options = field.options.as_ref()?;
    if options.packed.is_some() {
        return options.packed;
    }

    // The options of a parsed text are not interpreted yet.
    for option in &options.uninterpreted_option {
        if let [name] = option.name.as_slice()
            && name.name_part == "packed"
        {
            return Some(option.identifier_value() == "true");
        }
    }
    None
}

impl ProtobufSchema {
    /// Parses a schema with the files that it imports.
    pub fn parse(text: &str, references: &[String]) -> Result<Self, Invalid> {
        let imports = references.iter().map(String::as_str);
        Self::link([text].into_iter().chain(imports).map(parse_file))
    }

    /// Links files with each other and with the well-known types. The first file is the schema
    /// itself.
    fn link(
        parsed: impl Iterator<Item = Result<FileDescriptorProto, Invalid>>,
    ) -> Result<Self, Invalid> {
        // Steps 1 and 2: strip the given files and the well-known types.
        let well_known = WELL_KNOWN.iter().copied().map(parse_file);
        let mut reducer = Reducer::default();
        let mut files = Vec::new();
        for file in parsed.chain(well_known) {
            let name = files.len().to_string();
            files.push(reducer.strip_file(name, file?)?);
        }

        for file in reducer.missing_standard_files()? {
            let name = files.len().to_string();
            files.push(reducer.strip_file(name, file)?);
        }

        // Step 3: all types are known now, so the types of the fields can be resolved.
        for file in &mut files {
            let package = file.package().to_owned();
            reducer.resolve_types(&package, &mut file.message_type)?;
        }

        // Step 4: each stripped file imports only this one.
        files.push(reexporting_file(&files));

        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_protos(files).map_err(invalid)?;
        let file = pool
            .files()
            .next()
            .ok_or("the Protobuf schema is invalid")?;

        Ok(Self {
            file,
            rules: reducer.rules,
            memory_bytes: reducer.definitions * DEFINITION_BYTES,
        })
    }

    /// Finds a message that the schema itself defines, not an import. The package of the name is
    /// optional.
    pub fn own_message(&self, name: &str) -> Result<MessageDescriptor, Invalid> {
        let names = [name.to_owned(), full_name(self.file.package_name(), name)?];
        names
            .iter()
            .filter_map(|name| self.file.parent_pool().get_message_by_name(name))
            .find(|message| message.parent_file() == self.file)
            .ok_or_else(|| format!("the schema has no message {name}").into())
    }

    /// Finds a message by its index path: the first index selects a top-level message, and each
    /// further index a nested message.
    pub fn message_at(&self, indexes: &[i64]) -> Result<MessageDescriptor, Invalid> {
        let missing = || format!("the schema has no message with the indexes {indexes:?}");
        // A negative index becomes a position that no message has.
        let position = |index: &i64| usize::try_from(*index).unwrap_or(usize::MAX);

        let (first, nested) = indexes.split_first().ok_or_else(missing)?;
        let mut message = self
            .file
            .messages()
            .nth(position(first))
            .ok_or_else(missing)?;
        for index in nested {
            let child = message.child_messages().nth(position(index));
            message = child.ok_or_else(missing)?;
        }
        Ok(message)
    }
}

/// A message type from a descriptor set, for data without a schema id. Clones share the parsed
/// schema.
#[derive(Clone, Debug)]
pub struct ProtobufMessage(pub(super) MessageDescriptor);

/// The output of `protoc --include_imports --descriptor_set_out`.
pub struct DescriptorSet(ProtobufSchema);

impl DescriptorSet {
    /// Fails if the set is invalid, or has more than 1 MiB or 1,000 files. A large set can take a
    /// second.
    pub fn parse(set: &[u8]) -> Result<Self, Invalid> {
        if set.len() > FILE_BYTES_MAX {
            return Err(format!("the descriptor set has more than {FILE_BYTES_MAX} bytes").into());
        }

        let files = FileDescriptorSet::decode(set).map_err(invalid)?.file;
        if files.len() > FILES_MAX {
            return Err(format!("the descriptor set has more than {FILES_MAX} files").into());
        }

        ProtobufSchema::link(files.into_iter().map(Ok)).map(Self)
    }

    /// Finds a message by its full name.
    pub fn message(&self, name: &str) -> Result<ProtobufMessage, Invalid> {
        match self.0.file.parent_pool().get_message_by_name(name) {
            Some(message) => Ok(ProtobufMessage(message)),
            None => Err(format!("the descriptor set has no message {name}").into()),
        }
    }

    /// Encodes JSON as a message of this set, without a prefix.
    pub fn encode(&self, message: &ProtobufMessage, json: &str) -> Result<Vec<u8>, EncodeError> {
        self.0.encode(&message.0, json)
    }
}

/// Returns the file that re-exports `files`. Each of them imports it, and can thus use the types of
/// all others.
fn reexporting_file(files: &[FileDescriptorProto]) -> FileDescriptorProto {
    FileDescriptorProto {
        name: Some(ALL_FILES.to_owned()),
        dependency: files.iter().map(|file| file.name().to_owned()).collect(),
        public_dependency: (0..).take(files.len()).collect(),
        ..FileDescriptorProto::default()
    }
}

fn invalid(error: impl std::fmt::Display) -> Invalid {
    format!("the Protobuf schema is invalid: {error}").into()
}

/// Parses one file, which is either text or a serialized descriptor in base64.
fn parse_file(text: &str) -> Result<FileDescriptorProto, Invalid> {
    if text.len() > FILE_BYTES_MAX {
        let reason =
            format!("the Protobuf schema has a file with more than {FILE_BYTES_MAX} bytes");
        return Err(reason.into());
    }

    // Some registries return the schema as the serializer registered it, which can be a
    // base64-encoded file descriptor.
    if let Ok(descriptor) = BASE64.decode(text.trim()) {
        return FileDescriptorProto::decode(descriptor.as_slice()).map_err(invalid);
    }

    let text = without_range_lists(text)?;
    let mut file = parse_text(&text)?;
    move_map_entries_last(&mut file.message_type);
    Ok(file)
}

/// Parses the text of a file in proto2, proto3 or an edition.
fn parse_text(text: &str) -> Result<FileDescriptorProto, Invalid> {
    // protox does not support editions, so such a file is parsed again as proto3. If that fails
    // too, the first error is reported, because it refers to the text as it was written.
    let mut file = match protox_parse::parse("", text) {
        Ok(file) => file,
        Err(error) => parse_as_proto3(text).ok_or_else(|| invalid(error))?,
    };

    // `FieldRules::new` needs the real syntax: unlike proto3, editions do not omit default values.
    if text.trim_start().starts_with("edition") {
        file.syntax = Some("editions".to_owned());
    }
    Ok(file)
}

/// Parses a file as proto3, ignoring its `edition` statement. As in an edition, the fields of
/// proto3 need no labels.
fn parse_as_proto3(text: &str) -> Option<FileDescriptorProto> {
    let mut body = text;
    if let Some(edition) = text.trim_start().strip_prefix("edition")
        && let Some((_, rest)) = edition.split_once(';')
    {
        body = rest;
    }

    protox_parse::parse("", &format!("syntax = 'proto3'; {body}")).ok()
}

/// Protects the parser against statements such as `extensions 1, 2, 3 [OPTIONS]`.
///
/// protox copies the options for each range of the list, so a hostile schema could take quadratic
/// memory. Each such list is replaced by a single range, which is harmless because `Reducer` drops
/// extension ranges anyway. Comments are removed first, because a comment inside a list would hide
/// the list from the pattern.
fn without_range_lists(text: &str) -> Result<String, Invalid> {
    static PATTERNS: LazyLock<Result<[Regex; 2], regex::Error>> = LazyLock::new(|| {
        let string_or_comment = concat!(
            // Group 1 is a string in double or single quotes, which may be unterminated.
            r#"("(?:\\.|[^"\\\n])*"?"#,
            r"|'(?:\\.|[^'\\\n])*'?)",
            // A line comment.
            r"|(?://|#)[^\n]*",
            // A block comment, which may be unterminated.
            r"|/\*(?s:.*?)(?:\*/|\z)",
        );
        // The start of an `extensions` statement, up to the bracket of its options.
        let range_list = r"extensions\s+[-+0-9][-+,0-9A-Za-z\s]*\[";
        Ok([Regex::new(string_or_comment)?, Regex::new(range_list)?])
    });
    let [string_or_comment, range_list] = PATTERNS.as_ref().map_err(invalid)?;

    // Strings are matched too, because they can contain comment markers. Group 1 keeps them.
    let text = string_or_comment.replace_all(text, "${1} ");
    let text = range_list.replace_all(&text, "extensions 1 to 1 [");
    Ok(text.into_owned())
}

/// Moves the map entry messages behind the other nested messages.
///
/// The parser generates a nested message for each `map` field. The message indexes in a record
/// count only the messages that are written in the text, so a generated message would shift the
/// index of each message after it.
fn move_map_entries_last(messages: &mut [DescriptorProto]) {
    // The sort is stable, so the other messages keep their order.
    messages.sort_by_key(|message| match &message.options {
        Some(options) => options.map_entry(),
        None => false,
    });

    for message in messages {
        move_map_entries_last(&mut message.nested_type);
    }
}

/// Strips files to the parts needed for decoding. The recursion is bounded, because the parsers
/// limit the nesting depth.
#[derive(Default)]
struct Reducer {
    /// Full names of the types at the top level of the previous files.
    top_level_types: HashSet<String>,
    /// Full names of all types.
    defined_types: HashSet<String>,
    /// Types of the fields as they are written, without a leading dot.
    referenced_types: HashSet<String>,
    /// Number of messages, fields, enums and enum values so far.
    definitions: usize,
    /// Syntax of the current file.
    syntax: String,
    rules: HashMap<String, FieldRules>,
}

impl Reducer {
    /// Strips one file. The result uses proto2 syntax, so a decoded message has exactly the fields
    /// that are present in the data.
    fn strip_file(
        &mut self,
        name: String,
        mut file: FileDescriptorProto,
    ) -> Result<FileDescriptorProto, Invalid> {
        let package = full_name("", file.package())?;
        self.syntax = file.syntax.take().unwrap_or_default();

        // Skip types that are already defined: a schema registry may hold its own copy of a
        // well-known file, or several versions of one file.
        let qualified = |name: &str| format!("{package}.{name}");
        file.message_type
            .retain(|message| !self.top_level_types.contains(&qualified(message.name())));
        file.enum_type.retain(|enumeration| {
            !self
                .top_level_types
                .contains(&qualified(enumeration.name()))
        });

        self.strip_types(&package, &mut file.message_type, &mut file.enum_type)?;

        let messages = file.message_type.iter().map(DescriptorProto::name);
        let enums = file.enum_type.iter().map(EnumDescriptorProto::name);
        self.top_level_types
            .extend(messages.chain(enums).map(qualified));

        Ok(FileDescriptorProto {
            name: Some(name),
            package: file.package,
            dependency: vec![ALL_FILES.to_owned()],
            message_type: file.message_type,
            enum_type: file.enum_type,
            ..FileDescriptorProto::default()
        })
    }

    /// Strips the messages and enums of a package or message, including their nested types.
    fn strip_types(
        &mut self,
        scope: &str,
        messages: &mut [DescriptorProto],
        enums: &mut [EnumDescriptorProto],
    ) -> Result<(), Invalid> {
        for message in messages {
            let scope = self.define(scope, message.name())?;
            self.defined_types.insert(scope.clone());

            // Dropping the message options turns a map into a list of entries. This preserves the
            // order of the entries, and keeps prost-reflect from panicking on a map entry with
            // invalid fields.
            *message = DescriptorProto {
                name: message.name.take(),
                field: std::mem::take(&mut message.field),
                nested_type: std::mem::take(&mut message.nested_type),
                enum_type: std::mem::take(&mut message.enum_type),
                ..DescriptorProto::default()
            };

            for field in &mut message.field {
                self.strip_field(&scope, field)?;
            }
            self.strip_types(&scope, &mut message.nested_type, &mut message.enum_type)?;
        }

        for enumeration in enums {
            self.strip_enum(scope, enumeration)?;
        }
        Ok(())
    }

    /// Strips a field, and records the rules that encoding needs.
    fn strip_field(
        &mut self,
        scope: &str,
        field: &mut FieldDescriptorProto,
    ) -> Result<(), Invalid> {
        let name = self.define(scope, field.name())?;
        self.rules
            .insert(name, FieldRules::new(field, &self.syntax));
        let type_name = field.type_name().trim_start_matches('.');
        self.referenced_types.insert(type_name.to_owned());

        // Prefix the JSON name with the field number: proto2 allows duplicate JSON
        // names, but prost-reflect does not.
        let json_name = match field.json_name.take() {
            Some(json_name) => json_name,
            None => camel_case(field.name()),
        };
        field.json_name = Some(format!("{} {json_name}", field.number()));

        field.extendee = None;
        field.default_value = None;
        field.oneof_index = None;
        field.options = None;
        field.proto3_optional = None;
        Ok(())
    }

    fn strip_enum(
        &mut self,
        scope: &str,
        enumeration: &mut EnumDescriptorProto,
    ) -> Result<(), Invalid> {
        let name = enumeration.name().to_owned();
        let scope = self.define(scope, &name)?;
        enumeration.options = None;
        enumeration.reserved_range.clear();
        enumeration.reserved_name.clear();

        // Keep only the first name of each number; the others are aliases.
        let mut numbers = HashSet::new();
        enumeration
            .value
            .retain(|value| numbers.insert(value.number()));

        for value in &mut enumeration.value {
            self.define(&scope, value.name())?;
            // Prefix the value with the enum name: unlike `protoc`, some registries allow the same
            // value name in two enums of a scope.
            value.name = Some(format!("{name}.{}", value.name()));
            value.options = None;
        }

        self.defined_types.insert(scope);
        Ok(())
    }

    /// Returns the files that registries also provide, and that the fields so far need: the package
    /// `google.type`, and the rest of `google.protobuf`, such as `descriptor.proto`. Most schemas
    /// do not need these files, and would be several times larger with them.
    fn missing_standard_files(&self) -> Result<Vec<FileDescriptorProto>, Invalid> {
        let mut files = Vec::new();

        // A file in the package `google` can refer to `google.type.Date` as `type.Date`.
        if self.lacks_type_of("type.") {
            files.push(FileDescriptorProto::decode(GOOGLE_TYPE).map_err(invalid)?);
        }
        if self.lacks_type_of("google.protobuf.") {
            files.extend(DescriptorPool::global().file_descriptor_protos().cloned());
        }
        Ok(files)
    }

    /// Returns whether a field has a type that no file has defined so far, and whose name contains
    /// `package`. Type names can be relative, so the caller may pass only the last part of a
    /// package name.
    fn lacks_type_of(&self, package: &str) -> bool {
        self.referenced_types
            .iter()
            .any(|name| name.contains(package) && !self.defined_types.contains(name))
    }

    /// Counts a definition, and returns its full name.
    fn define(&mut self, scope: &str, name: &str) -> Result<String, Invalid> {
        self.definitions += 1;
        if self.definitions > DEFINITIONS_MAX {
            let reason = format!("the Protobuf schema has more than {DEFINITIONS_MAX} definitions");
            return Err(reason.into());
        }
        if name.is_empty() {
            return Err("the Protobuf schema has a definition without a name".into());
        }

        full_name(scope, name)
    }

    /// Replaces the type names of fields by full names, or by [`UNDEFINED`].
    fn resolve_types(&self, scope: &str, messages: &mut [DescriptorProto]) -> Result<(), Invalid> {
        for message in messages {
            let scope = full_name(scope, message.name())?;
            for field in &mut message.field {
                // Scalar fields have no type name.
                if field.type_name().is_empty() {
                    continue;
                }
                let type_name = self
                    .find_type(&scope, field.type_name())
                    .unwrap_or(UNDEFINED);
                field.type_name = Some(format!(".{type_name}"));
            }

            self.resolve_types(&scope, &mut message.nested_type)?;
        }
        Ok(())
    }

    /// Finds a type in the message `scope`, or in a message or package that contains it.
    fn find_type(&self, mut scope: &str, name: &str) -> Option<&str> {
        let lookup = |full_name: &str| self.defined_types.get(full_name).map(String::as_str);

        // A leading dot marks a full name.
        if let Some(full_name) = name.strip_prefix('.') {
            return lookup(full_name);
        }

        while !scope.is_empty() {
            if let Some(full_name) = lookup(&format!("{scope}.{name}")) {
                return Some(full_name);
            }
            (scope, _) = scope.rsplit_once('.').unwrap_or_default();
        }
        lookup(name)
    }
}

/// Returns the JSON name without the field number that [`Reducer::strip_field`] has put in front of
/// it.
pub(super) fn json_name(field: &FieldDescriptor) -> &str {
    let (_, name) = field.json_name().split_once(' ').unwrap_or_default();
    name
}

/// Returns the name of a value without the enum name that [`Reducer::strip_enum`] has put in front
/// of it.
pub(super) fn enum_value_name(value: &EnumValueDescriptor) -> &str {
    value.full_name().rsplit('.').next().unwrap_or_default()
}

/// Converts `unit_price` to `unitPrice`.
pub fn camel_case(path: &str) -> String {
    let mut converted = String::new();
    let mut is_word_start = false;
    for letter in path.chars() {
        match letter {
            '_' => {}
            _ if is_word_start => converted.push(letter.to_ascii_uppercase()),
            _ => converted.push(letter),
        }
        is_word_start = letter == '_';
    }
    converted
}
