//! Generates requests for tests from the field definitions of Kafka's messages, with values that
//! the caller chooses for each field.

use super::{Field, Kind, Message};

/// A field, or an element of an array of primitive values.
pub struct Place<'a> {
    /// Names of the enclosing arrays and structures, and of the field.
    pub path: &'a [&'static str],
    /// Position in each of the enclosing arrays.
    pub indexes: &'a [usize],
    pub is_nullable: bool,
}

/// Contents of a request. `None` is null.
pub trait Values {
    fn count(&mut self, place: &Place<'_>) -> Option<usize>;
    fn text(&mut self, place: &Place<'_>) -> Option<String>;
    fn bytes(&mut self, place: &Place<'_>) -> Vec<u8>;
    /// Returns a number, boolean or UUID. The field receives as many of the lowest bytes as it has.
    fn number(&mut self, place: &Place<'_>) -> i128;
}

/// Returns the body of a request. Of the tagged fields, it contains only the arrays.
pub fn fill(message: &Message, version: i16, values: &mut dyn Values) -> Vec<u8> {
    let mut writer = Writer {
        out: Vec::new(),
        version,
        is_flexible: version >= message.flexible_from,
        path: Vec::new(),
        indexes: Vec::new(),
        values,
    };
    writer.structure(message.fields);
    writer.out
}

struct Writer<'a> {
    out: Vec<u8>,
    version: i16,
    is_flexible: bool,
    /// The current [`Place`].
    path: Vec<&'static str>,
    indexes: Vec<usize>,
    values: &'a mut dyn Values,
}

impl Writer<'_> {
    fn structure(&mut self, fields: &[Field]) {
        let mut tagged = Vec::new();
        for field in fields {
            if !field.is_in(self.version) {
                continue;
            }
            match (field.tag, field.kind) {
                (None, _) => self.field(field),
                (Some(tag), Kind::List(_) | Kind::Rows(_)) => tagged.push((tag, field)),
                (Some(_), _) => {}
            }
        }

        if self.is_flexible {
            self.uvarint(tagged.len());
        }
        for (tag, field) in tagged {
            // The size precedes the value, so the value is written first and then moved.
            let start = self.out.len();
            self.field(field);
            let content = self.out.split_off(start);

            self.uvarint(tag as usize);
            self.uvarint(content.len());
            self.out.extend(content);
        }
    }

    fn field(&mut self, field: &Field) {
        self.path.push(field.name);
        self.value(field.kind, self.version >= field.null_from);
        self.path.pop();
    }

    fn value(&mut self, kind: Kind, is_nullable: bool) {
        let place = Place {
            path: &self.path,
            indexes: &self.indexes,
            is_nullable,
        };

        match kind {
            // An error code is always NONE.
            Kind::Code => self.out.extend([0, 0]),
            Kind::Fixed(len) => {
                let bytes = self.values.number(&place).to_be_bytes();
                self.out.extend(&bytes[bytes.len() - len..]);
            }
            Kind::Text => {
                let text = self.values.text(&place);
                self.length(text.as_ref().map(String::len), size_of::<i16>());
                self.out
                    .extend_from_slice(text.unwrap_or_default().as_bytes());
            }
            Kind::Blob => {
                let bytes = self.values.bytes(&place);
                self.length(Some(bytes.len()), size_of::<i32>());
                self.out.extend(bytes);
            }
            Kind::Struct(fields) => {
                if is_nullable {
                    self.out.push(1); // The structure is present.
                }
                self.structure(fields);
            }
            Kind::List(element) => {
                let count = self.values.count(&place);
                self.array(count, *element);
            }
            Kind::Rows(fields) => {
                let count = self.values.count(&place);
                self.array(count, Kind::Struct(fields));
            }
        }
    }

    fn array(&mut self, count: Option<usize>, element: Kind) {
        self.length(count, size_of::<i32>());
        for index in 0..count.unwrap_or(0) {
            self.indexes.push(index);
            self.value(element, false);
            self.indexes.pop();
        }
    }

    /// Writes a length, or null for `None`. `fixed_bytes` is its size in versions that are not
    /// flexible.
    fn length(&mut self, len: Option<usize>, fixed_bytes: usize) {
        if self.is_flexible {
            self.uvarint(len.map_or(0, |len| len + 1));
        } else {
            let bytes = len.map_or(-1, |len| len as i64).to_be_bytes();
            self.out.extend(&bytes[bytes.len() - fixed_bytes..]);
        }
    }

    fn uvarint(&mut self, mut value: usize) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }
}
