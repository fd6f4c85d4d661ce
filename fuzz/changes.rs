//! Turns the input of a fuzzer into changes of a valid message, so that most inputs pass the first
//! checks of a parser.

/// Input for one change: two bytes for the position, one for the kind, and three as a value.
pub const CHANGE_BYTES: usize = 6;

/// Text that random bytes rarely contain.
const WORDS: &[&str] = &[
    "\0",
    "\u{1}",
    ",",
    "=",
    ".",
    ";",
    ":",
    "\"",
    "\\",
    "%",
    "[",
    "{",
    " ",
    "/",
    "@",
    "-",
    "é",
    "\u{3000}",
    "=2C",
    "%ff",
    "null",
    "1e999",
    "9223372036854775807",
];

const CONSTRUCTED: u8 = 0x20;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;

struct Change {
    position: usize,
    kind: u8,
    value: [u8; 3],
}

fn read_changes(input: &[u8]) -> impl Iterator<Item = Change> {
    let (changes, _) = input.as_chunks::<CHANGE_BYTES>();
    changes.iter().map(|&[high, low, kind, a, b, c]| Change {
        position: u16::from_be_bytes([high, low]).into(),
        kind,
        value: [a, b, c],
    })
}

/// Returns the message with bytes inserted, replaced and removed.
pub fn changed(message: &[u8], input: &[u8]) -> Vec<u8> {
    let mut message = message.to_vec();
    for change in read_changes(input) {
        let at = change.position % (message.len() + 1);
        change_bytes(&mut message, at, change.kind, change.value);
    }
    message
}

fn change_bytes(bytes: &mut Vec<u8>, at: usize, kind: u8, value: [u8; 3]) {
    let word = WORDS[usize::from(value[0]) % WORDS.len()].as_bytes();
    let end = (at + usize::from(value[1] % 8)).min(bytes.len());
    let (range, replacement) = match kind % 8 {
        0 => (at..at, value[..1].to_vec()),
        1 => (at..at, word.to_vec()),
        2 => (at..at, bytes[at..end].repeat(value[0].into())),
        3 => (at..end, word.to_vec()),
        4 => (at..end, Vec::new()),
        5 => (at..bytes.len(), Vec::new()),
        6 => (at..(at + 1).min(bytes.len()), vec![value[0] & 0x7f]),
        _ => (at..(at + 3).min(bytes.len()), value.to_vec()),
    };
    bytes.splice(range, replacement);
}

/// Returns DER with elements changed, repeated and removed. The lengths of the enclosing elements
/// stay correct.
pub fn changed_der(der: &[u8], input: &[u8]) -> Vec<u8> {
    let mut der = der.to_vec();
    for change in read_changes(input).take(16) {
        let mut count = 0;
        change_element(&der, &mut count, usize::MAX, &change);
        der = change_element(&der, &mut 0, change.position % count.max(1), &change);
    }
    der
}

/// Changes the element with the number `target`, in depth-first order. `next` is the number of the
/// first one.
fn change_element(der: &[u8], next: &mut usize, target: usize, change: &Change) -> Vec<u8> {
    let Some(elements) = split(der) else {
        return der.to_vec();
    };

    let mut out = Vec::new();
    for (tag, content) in elements {
        let is_target = *next == target;
        *next += 1;

        // Keys and extensions are DER inside a string.
        let mut content = match (tag, content) {
            (BIT_STRING, [0, inner @ ..]) => {
                [vec![0], change_element(inner, next, target, change)].concat()
            }
            _ if tag == OCTET_STRING || tag & CONSTRUCTED != 0 => {
                change_element(content, next, target, change)
            }
            _ => content.to_vec(),
        };

        let [first, _, last] = change.value;
        out.extend(match change.kind / 8 % 8 {
            _ if !is_target => element(tag, &[&content]),
            0 => Vec::new(),
            1 => element(tag, &[&content]).repeat(2),
            2 => element(first & 0xbf, &[&content]),
            3 => element(tag, &[&change.value[..usize::from(last % 4)]]),
            _ => {
                let at = usize::from(last) % (content.len() + 1);
                change_bytes(&mut content, at, change.kind, change.value);
                element(tag, &[&content])
            }
        });
    }
    out
}

/// Returns the tags and contents of the elements, or `None` if this is not DER.
fn split(mut der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut elements = Vec::new();
    while !der.is_empty() {
        let (tag, len, rest) = match der {
            [tag, len @ ..=0x7f, rest @ ..] | [tag, 0x81, len @ 0x80..=0xff, rest @ ..] => {
                (tag, (*len).into(), rest)
            }
            [tag, 0x82, high @ 1..=0xff, low, rest @ ..] => {
                (tag, u16::from_be_bytes([*high, *low]), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(len.into())?;
        elements.push((*tag, content));
        der = rest;
    }
    Some(elements)
}

/// Encodes a DER element.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let header = match (content.len() as u32).to_be_bytes() {
        [0, 0, 0, low @ ..=0x7f] => vec![tag, low],
        [0, 0, 0, low] => vec![tag, 0x81, low],
        [0, 0, high, low] => vec![tag, 0x82, high, low],
        len => [&[tag, 0x84], &len[..]].concat(),
    };
    [header, content].concat()
}
