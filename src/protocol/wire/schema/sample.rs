//! Generates valid requests from the schema tables, for tests and the fuzzer. A `Sample` also lists
//! the position of every length and count in its body, so that a test can corrupt each of them.

#![allow(
    clippy::unwrap_used,
    reason = "only tests and the fuzzer are compiled with it"
)]

use std::cmp::Ordering;

use super::{Field, Kind, Message};

/// A tag that no message defines.
const UNKNOWN_TAG: u8 = 100;

/// A body and the positions of its lengths and counts.
#[derive(Default)]
pub struct Sample {
    pub body: Vec<u8>,
    pub lengths: Vec<Length>,
}

/// A length or count in a body.
#[derive(Clone, Copy, Debug)]
pub struct Length {
    /// Position in the body.
    pub at: usize,
    pub form: Form,
    /// Whether null is valid here.
    pub nullable: bool,
}

/// The encoding of a length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Int16,
    Int32,
    /// Compact encoding: length plus one.
    Uvarint,
    /// Size or number of tagged fields: an unsigned varint that contains the value itself, not the
    /// value plus one.
    Plain,
}

/// Returns a request with two elements in every array. With `nulls`, all nullable fields are null.
pub fn sample(message: &Message, version: i16, nulls: bool) -> Sample {
    write(message, version, Contents::Typical { nulls })
}

/// Returns a request whose arrays at nesting level `depth` have `count` elements of minimum size.
/// The enclosing arrays have one element, and deeper arrays are empty. With `unknown`, every
/// structure has an unknown tagged field.
pub fn with_many_elements(
    message: &Message,
    version: i16,
    depth: usize,
    count: usize,
    unknown: bool,
) -> Vec<u8> {
    let contents = Contents::ManyElements {
        depth,
        count,
        unknown,
    };
    write(message, version, contents).body
}

/// The kind of request to generate.
#[derive(Clone, Copy)]
enum Contents {
    /// See [`sample`].
    Typical { nulls: bool },
    /// See [`with_many_elements`].
    ManyElements {
        depth: usize,
        count: usize,
        unknown: bool,
    },
}

impl Contents {
    fn nulls(self) -> bool {
        matches!(self, Self::Typical { nulls: true })
    }

    /// Returns the number of elements of the arrays at this depth.
    fn elements(self, at_depth: usize) -> usize {
        match self {
            Self::Typical { .. } => 2,
            Self::ManyElements { depth, count, .. } => match at_depth.cmp(&depth) {
                Ordering::Less => 1,
                Ordering::Equal => count,
                Ordering::Greater => 0,
            },
        }
    }

    fn text(self) -> &'static [u8] {
        match self {
            Self::Typical { .. } => b"abc",
            Self::ManyElements { .. } => b"",
        }
    }
}

fn write(message: &Message, version: i16, contents: Contents) -> Sample {
    let mut writer = Writer {
        out: Sample::default(),
        version,
        flexible: version >= message.flexible_from,
        contents,
        depth: 0,
    };
    writer.structure(message.fields);
    writer.out
}

struct Writer {
    out: Sample,
    version: i16,
    flexible: bool,
    contents: Contents,
    /// Nesting depth: the number of arrays that contain the current field.
    depth: usize,
}

impl Writer {
    fn structure(&mut self, fields: &[Field]) {
        let version = self.version;
        let (tagged, plain): (Vec<&Field>, Vec<&Field>) = fields
            .iter()
            .filter(|field| field.is_in(version))
            .partition(|field| field.tag.is_some());

        for field in plain {
            self.value(field);
        }
        if self.flexible {
            self.tagged_fields(tagged);
        }
    }

    fn tagged_fields(&mut self, mut tagged: Vec<&Field>) {
        if let Contents::ManyElements { unknown, .. } = self.contents {
            // The number of tagged fields, followed by the tag and the size of the unknown one,
            // which is empty.
            let fields: &[u8] = if unknown { &[1, UNKNOWN_TAG, 0] } else { &[0] };
            self.out.body.extend_from_slice(fields);
            return;
        }

        tagged.sort_by_key(|field| field.tag);
        self.length(tagged.len(), Form::Plain, false);
        for field in tagged {
            self.tagged_field(field);
        }
    }

    fn tagged_field(&mut self, field: &Field) {
        // The size precedes the value, so the value is written separately first.
        let mut inner = Writer {
            out: Sample::default(),
            // A null tagged field is omitted, so it is never encoded as null.
            contents: Contents::Typical { nulls: false },
            ..*self
        };
        inner.value(field);
        let value = inner.out;

        let tag = u8::try_from(field.tag.unwrap()).unwrap();
        self.out.body.push(tag);
        self.length(value.body.len(), Form::Plain, false);

        let start = self.out.body.len();
        self.out.body.extend(value.body);
        for length in value.lengths {
            let at = start + length.at;
            self.out.lengths.push(Length { at, ..length });
        }
    }

    fn value(&mut self, field: &Field) {
        let nullable = self.version >= field.null_from;
        let null = nullable && self.contents.nulls();

        match field.kind {
            // A nullable structure starts with a byte: -1 for null, and 1 if it is present.
            Kind::Struct(_) if null => self.out.body.push(0xff),
            Kind::Struct(fields) => {
                if nullable {
                    self.out.body.push(1);
                }
                self.structure(fields);
            }
            kind if null => self.null(kind),
            Kind::List(element) => self.array(*element, nullable),
            Kind::Rows(fields) => self.array(Kind::Struct(fields), nullable),
            kind => self.scalar(kind, nullable),
        }
    }

    fn array(&mut self, element: Kind, nullable: bool) {
        let count = self.contents.elements(self.depth);
        self.length(count, self.count_form(), nullable);

        self.depth += 1;
        for _ in 0..count {
            match element {
                Kind::Struct(fields) => self.structure(fields),
                scalar => self.scalar(scalar, false),
            }
        }
        self.depth -= 1;
    }

    /// Writes the length that means null: 0 in the compact encoding, otherwise -1 in 16 or 32 bits.
    fn null(&mut self, kind: Kind) {
        let bytes: &[u8] = match kind {
            _ if self.flexible => &[0],
            Kind::Text => &[0xff; 2],
            _ => &[0xff; 4],
        };
        self.out.body.extend_from_slice(bytes);
    }

    /// Writes a value that is neither an array nor a structure. Numbers and error codes get
    /// arbitrary values other than 0.
    fn scalar(&mut self, kind: Kind, nullable: bool) {
        match kind {
            Kind::Fixed(len) => self.out.body.extend(std::iter::repeat_n(1, len)),
            Kind::Code => self.out.body.extend([0, 1]),
            Kind::Text if !self.flexible => self.text(Form::Int16, nullable),
            // Bytes, records, or a compact string.
            _ => self.text(self.count_form(), nullable),
        }
    }

    /// Writes the sample text after its length.
    fn text(&mut self, form: Form, nullable: bool) {
        let text = self.contents.text();
        self.length(text.len(), form, nullable);
        self.out.body.extend_from_slice(text);
    }

    fn count_form(&self) -> Form {
        if self.flexible {
            Form::Uvarint
        } else {
            Form::Int32
        }
    }

    /// Writes a length, and records its position.
    fn length(&mut self, len: usize, form: Form, nullable: bool) {
        let at = self.out.body.len();
        self.out.lengths.push(Length { at, form, nullable });

        match form {
            Form::Int16 => {
                let len = u16::try_from(len).unwrap();
                self.out.body.extend(len.to_be_bytes());
            }
            Form::Int32 => {
                let len = u32::try_from(len).unwrap();
                self.out.body.extend(len.to_be_bytes());
            }
            Form::Uvarint => self.uvarint(len + 1),
            Form::Plain => self.uvarint(len),
        }
    }

    fn uvarint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.out.body.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.body.push(value as u8);
    }
}
