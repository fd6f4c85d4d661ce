//! Generates the keys and values of the records that `kafka-producer-perf-test` writes.

use std::num::NonZeroU32;
use std::path::absolute;

use crate::{Options, Stop, bail};

/// Generator of keys and values. The same seed gives the same records.
pub struct Payload {
    keys: Keys,
    kind: Kind,
    /// State of the pseudorandom generator.
    random: u64,
    /// The last generated value.
    buffer: Vec<u8>,
}

/// Key generation strategy. Keys are decimal numbers below the given limit.
#[derive(Clone, Copy)]
enum Keys {
    None,
    InTurn(NonZeroU32),
    Random(NonZeroU32),
}

impl Keys {
    fn new(options: &Options) -> Result<Self, Stop> {
        let distribution = options.value("key-distribution").unwrap_or("none");
        match (distribution, options.number("record-key-range")?) {
            ("none", None) => Ok(Self::None),
            ("range", Some(count)) => Ok(Self::InTurn(count)),
            ("random", Some(count)) => Ok(Self::Random(count)),
            ("none", Some(_)) => {
                Err(options
                    .usage("--record-key-range requires --key-distribution range or random."))
            }
            ("range" | "random", None) => Err(options.usage(format!(
                "--key-distribution {distribution} requires --record-key-range."
            ))),
            _ => Err(options.usage("--key-distribution must be none, range or random.")),
        }
    }
}

/// The content of the values.
enum Kind {
    /// Random capital letters.
    Letters,
    /// Values from a file.
    Values(Vec<Vec<u8>>),
    /// The number of the record.
    Numbers,
}

impl Payload {
    pub fn new(options: &Options) -> Result<Self, Stop> {
        let keys = Keys::new(options)?;
        let kind = if let Some(file) = options.value("payload-file") {
            let delimiter = match options.value("payload-delimiter") {
                // A shell passes `\n` as two characters, which stand for a line feed.
                None | Some("\\n") => "\n",
                Some(delimiter) => delimiter,
            };
            Kind::Values(read_values(file, delimiter)?)
        } else if options.has("payload-monotonic") {
            Kind::Numbers
        } else {
            Kind::Letters
        };

        let seed: i64 = options.number("random-seed")?.unwrap_or(0);
        let size_bytes: u32 = options.number("record-size")?.unwrap_or(0);
        Ok(Self {
            keys,
            kind,
            random: seed.cast_unsigned(),
            buffer: vec![0; size_bytes as usize],
        })
    }

    pub fn next_key(&mut self, number: u64) -> Option<String> {
        let (number, count) = match self.keys {
            Keys::None => return None,
            Keys::InTurn(count) => (number, count),
            Keys::Random(count) => (next_random(&mut self.random), count),
        };
        Some((number % u64::from(count.get())).to_string())
    }

    pub fn next_value(&mut self, number: u64) -> &[u8] {
        match &self.kind {
            Kind::Values(values) => {
                let index = next_random(&mut self.random) as usize % values.len().max(1);
                values.get(index).map_or(&[], Vec::as_slice)
            }
            Kind::Letters => {
                // Each random number yields eight letters: a byte is scaled from 0..256 to 0..26.
                for letters in self.buffer.chunks_mut(8) {
                    let random = next_random(&mut self.random).to_le_bytes();
                    for (letter, random) in letters.iter_mut().zip(random) {
                        *letter = b'A' + ((u16::from(random) * 26) >> 8) as u8;
                    }
                }
                &self.buffer
            }
            Kind::Numbers => {
                self.buffer = number.to_string().into_bytes();
                &self.buffer
            }
        }
    }
}

/// Returns the next number of the SplitMix64 pseudorandom generator.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Splits a file into values. One delimiter at the start and one at the end are ignored.
fn read_values(file: &str, delimiter: &str) -> Result<Vec<Vec<u8>>, Stop> {
    let path = absolute(file).map_err(Stop::failed)?;
    println!("Reading payloads from: {}", path.display());
    let text = std::fs::read(file).unwrap_or_default();
    if text.is_empty() {
        bail!("File does not exist or empty file provided.");
    }

    let text = String::from_utf8_lossy(&text);
    let text = text.strip_prefix(delimiter).unwrap_or(&text);
    let text = text.strip_suffix(delimiter).unwrap_or(text);
    let values: Vec<Vec<u8>> = text
        .split(delimiter)
        .map(|value| value.as_bytes().to_vec())
        .collect();

    println!("Number of records read: {}", values.len());
    Ok(values)
}
