//! Kerberos encryption and checksums: AES with ciphertext stealing and HMAC-SHA-1 (RFC 3961,
//! RFC 3962) or HMAC-SHA-2 (RFC 8009).
//!
//! Keys are never used directly. For each usage number, separate keys are derived for encryption,
//! integrity and checksums. DES, RC4 and Camellia are omitted deliberately, because they are
//! insecure or unused.
//!
//! The *usage number* identifies the kind of message, so that a ciphertext of one kind is not valid
//! as another. The *confounder* is a random block in front of the plaintext. It takes the place of
//! a random initialization vector, so that equal plaintexts have different ciphertexts.

use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes256};
use ring::hmac;
use subtle::ConstantTimeEq;

pub const BLOCK_BYTES: usize = 16;
type Block = [u8; BLOCK_BYTES];

/// The constant from which a key is derived: the usage number and the [`Purpose`].
type Label = [u8; LABEL_BYTES];
const LABEL_BYTES: usize = 5;

/// Supported encryption types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cipher {
    Aes128Sha1,
    Aes256Sha1,
    Aes128Sha256,
    Aes256Sha384,
}

/// Purpose of a derived key. The value is the last byte of the constant from which the key is
/// derived.
#[derive(Clone, Copy)]
enum Purpose {
    Encrypt = 0xaa,
    Integrity = 0x55,
    Checksum = 0x99,
}

impl Cipher {
    /// Returns the encryption type with this number in messages and keytabs, if it is supported.
    pub fn from_number(number: i32) -> Option<Self> {
        Some(match number {
            17 => Self::Aes128Sha1,
            18 => Self::Aes256Sha1,
            19 => Self::Aes128Sha256,
            20 => Self::Aes256Sha384,
            _ => return None,
        })
    }

    pub const fn number(self) -> i32 {
        match self {
            Self::Aes128Sha1 => 17,
            Self::Aes256Sha1 => 18,
            Self::Aes128Sha256 => 19,
            Self::Aes256Sha384 => 20,
        }
    }

    pub const fn key_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes128Sha256 => 16,
            Self::Aes256Sha1 | Self::Aes256Sha384 => 32,
        }
    }

    /// Returns the length of the truncated HMAC.
    const fn mac_bytes(self) -> usize {
        match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => 12,
            Self::Aes128Sha256 => 16,
            Self::Aes256Sha384 => 24,
        }
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Aes128Sha1 | Self::Aes256Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Self::Aes128Sha256 => hmac::HMAC_SHA256,
            Self::Aes256Sha384 => hmac::HMAC_SHA384,
        }
    }
}

/// Returns the common name of an encryption type, supported or not.
pub fn name(number: i32) -> String {
    let name = match number {
        1..=3 => "des",
        16 => "des3-cbc-sha1",
        17 => "aes128-cts-hmac-sha1-96",
        18 => "aes256-cts-hmac-sha1-96",
        19 => "aes128-cts-hmac-sha256-128",
        20 => "aes256-cts-hmac-sha384-192",
        23 | 24 => "arcfour-hmac",
        other => return format!("type {other}"),
    };
    name.to_owned()
}

/// A key with its encryption type. It does not implement `Debug`, so it cannot be logged.
#[derive(Clone)]
pub struct Key {
    cipher: Cipher,
    bytes: Vec<u8>,
}

impl Key {
    /// Returns `None` if the length does not match the encryption type.
    pub fn new(cipher: Cipher, bytes: &[u8]) -> Option<Self> {
        if bytes.len() != cipher.key_bytes() {
            return None;
        }
        Some(Self {
            cipher,
            bytes: bytes.to_vec(),
        })
    }

    pub fn cipher(&self) -> Cipher {
        self.cipher
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Decrypts a message for this usage. Returns `None` if the key is wrong or the message was
    /// modified.
    pub fn decrypt(&self, usage: u32, message: &[u8]) -> Option<Vec<u8>> {
        let encrypted_bytes = message.len().checked_sub(self.cipher.mac_bytes())?;
        let (encrypted, mac) = message.split_at_checked(encrypted_bytes)?;
        // Even an empty message has one block, the confounder.
        if encrypted.len() < BLOCK_BYTES {
            return None;
        }

        let aes = Aes::new(&self.derive(usage, Purpose::Encrypt))?;
        let plain = aes.decrypt(encrypted);

        let expected = self.integrity_tag(usage, encrypted, &plain);
        if !bool::from(expected.ct_eq(mac)) {
            return None;
        }

        // The first block is the confounder.
        Some(plain.get(BLOCK_BYTES..).unwrap_or_default().to_vec())
    }

    /// Encrypts a message. `confounder` must be random and never reused.
    pub fn encrypt(&self, usage: u32, confounder: &Block, text: &[u8]) -> Vec<u8> {
        let plain = [confounder, text].concat();
        let mut message = match Aes::new(&self.derive(usage, Purpose::Encrypt)) {
            Some(aes) => aes.encrypt(&plain),
            // Unreachable: a derived key always has a length that AES accepts.
            None => Vec::new(),
        };

        let mac = self.integrity_tag(usage, &message, &plain);
        message.extend(mac);
        message
    }

    /// Returns the checksum for this usage.
    pub fn sign(&self, usage: u32, parts: &[&[u8]]) -> Vec<u8> {
        self.mac(&self.derive(usage, Purpose::Checksum), parts)
    }

    /// Computes the HMAC of a message. The RFC 3962 types authenticate the plaintext, the RFC 8009
    /// types the initialization vector and the ciphertext.
    fn integrity_tag(&self, usage: u32, encrypted: &[u8], plain: &[u8]) -> Vec<u8> {
        let key = self.derive(usage, Purpose::Integrity);
        match self.cipher {
            Cipher::Aes128Sha1 | Cipher::Aes256Sha1 => self.mac(&key, &[plain]),
            Cipher::Aes128Sha256 | Cipher::Aes256Sha384 => {
                self.mac(&key, &[&[0; BLOCK_BYTES], encrypted])
            }
        }
    }

    /// Returns the truncated HMAC of the concatenated parts.
    fn mac(&self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        let key = hmac::Key::new(self.cipher.algorithm(), key);
        let mut context = hmac::Context::with_key(&key);
        for part in parts {
            context.update(part);
        }

        let mut mac = context.sign().as_ref().to_vec();
        mac.truncate(self.cipher.mac_bytes());
        mac
    }

    /// Derives the key for one usage number and purpose.
    fn derive(&self, usage: u32, purpose: Purpose) -> Vec<u8> {
        let mut label = [0; LABEL_BYTES];
        label[..4].copy_from_slice(&usage.to_be_bytes());
        label[4] = purpose as u8;

        match self.cipher {
            Cipher::Aes128Sha1 | Cipher::Aes256Sha1 => self.derive_by_aes(&label),
            Cipher::Aes128Sha256 | Cipher::Aes256Sha384 => self.derive_by_hmac(&label, purpose),
        }
    }

    /// RFC 3961, section 5.1: stretches the label to one block with `fold`, and encrypts that block
    /// repeatedly. The successive results form the key.
    fn derive_by_aes(&self, label: &Label) -> Vec<u8> {
        let mut derived = Vec::with_capacity(self.bytes.len());
        // Cannot fail: `Key::new` has checked the length.
        let Some(aes) = Aes::new(&self.bytes) else {
            return derived;
        };

        let mut block = fold(label);
        while derived.len() < self.bytes.len() {
            aes.encrypt_block(&mut block);
            derived.extend(block);
        }
        derived
    }

    /// RFC 8009, section 3. No key is longer than one HMAC output, so the counter is always 1.
    fn derive_by_hmac(&self, label: &Label, purpose: Purpose) -> Vec<u8> {
        let derived_bytes = match purpose {
            Purpose::Encrypt => self.cipher.key_bytes(),
            Purpose::Integrity | Purpose::Checksum => self.cipher.mac_bytes(),
        };

        let counter = 1u32.to_be_bytes();
        let derived_bits = u32::try_from(derived_bytes * 8).unwrap_or(0).to_be_bytes();
        // The zero byte separates the label from the context, which is empty here.
        let input = [&counter[..], label, &[0], &derived_bits].concat();

        let key = hmac::Key::new(self.cipher.algorithm(), &self.bytes);
        let mut derived = hmac::sign(&key, &input).as_ref().to_vec();
        derived.truncate(derived_bytes);
        derived
    }
}

/// n-fold of RFC 3961 from 5 to 16 bytes: concatenates copies that are each rotated by 13 more
/// bits, and adds the blocks with end-around carry.
fn fold(label: &Label) -> Block {
    const LABEL_BITS: u32 = 40;
    let label = label
        .iter()
        .fold(0u64, |number, byte| number << 8 | u64::from(*byte));

    // The copies fill the least common multiple of both lengths.
    let mut copies = [0; LABEL_BYTES * BLOCK_BYTES];
    for (index, copy) in (0..).zip(copies.as_chunks_mut::<LABEL_BYTES>().0) {
        let rotation_bits = 13 * index % LABEL_BITS;
        let rotated = label >> rotation_bits | label << (LABEL_BITS - rotation_bits);
        copy.copy_from_slice(&rotated.to_be_bytes()[size_of::<u64>() - LABEL_BYTES..]);
    }

    let (blocks, _) = copies.as_chunks::<BLOCK_BYTES>();
    let mut sum = 0u128;
    for block in blocks {
        let (wrapped, has_carry) = sum.overflowing_add(u128::from_be_bytes(*block));
        sum = wrapped + u128::from(has_carry);
    }
    sum.to_be_bytes()
}

/// AES-CBC with a zero initialization vector and ciphertext stealing (RFC 3962, section 5): the
/// last two blocks are swapped, and the last one is truncated to the length of the text.
enum Aes {
    Aes128(Box<Aes128>),
    Aes256(Box<Aes256>),
}

impl Aes {
    /// Returns `None` unless the key has 16 or 32 bytes.
    fn new(key: &[u8]) -> Option<Self> {
        if key.len() == 16 {
            let aes = Aes128::new_from_slice(key).ok()?;
            Some(Self::Aes128(Box::new(aes)))
        } else {
            let aes = Aes256::new_from_slice(key).ok()?;
            Some(Self::Aes256(Box::new(aes)))
        }
    }

    fn encrypt_block(&self, block: &mut Block) {
        let mut array = Array::from(*block);
        match self {
            Self::Aes128(aes) => aes.encrypt_block(&mut array),
            Self::Aes256(aes) => aes.encrypt_block(&mut array),
        }
        *block = array.into();
    }

    fn decrypt_block(&self, block: &mut Block) {
        let mut array = Array::from(*block);
        match self {
            Self::Aes128(aes) => aes.decrypt_block(&mut array),
            Self::Aes256(aes) => aes.decrypt_block(&mut array),
        }
        *block = array.into();
    }

    fn encrypt(&self, text: &[u8]) -> Vec<u8> {
        // Plain CBC. A short last part is implicitly padded with zeros.
        let mut chained = [0; BLOCK_BYTES];
        let mut blocks: Vec<Block> = Vec::with_capacity(text.len().div_ceil(BLOCK_BYTES));
        for part in text.chunks(BLOCK_BYTES) {
            xor(&mut chained, part);
            self.encrypt_block(&mut chained);
            blocks.push(chained);
        }

        if let [.., second_last, last] = blocks.as_mut_slice() {
            std::mem::swap(second_last, last);
        }

        let mut encrypted = blocks.concat();
        encrypted.truncate(text.len());
        encrypted
    }

    fn decrypt(&self, encrypted: &[u8]) -> Vec<u8> {
        let mut blocks: Vec<Block> = encrypted.chunks(BLOCK_BYTES).map(zero_padded).collect();
        // Length of the last block before its padding, from 1 to 16.
        let short_bytes = encrypted.len() - blocks.len().saturating_sub(1) * BLOCK_BYTES;

        // Undo the ciphertext stealing. `encrypt` swapped the last two CBC blocks and truncated the
        // result, so `full` is the last CBC block, and `short` is the start of the one before it.
        //
        // `full` is the encryption of that earlier block XOR the zero-padded end of the plaintext.
        // XOR with zero changes nothing, so decrypting `full` reveals the bytes that `short` lacks.
        if let [.., full, short] = blocks.as_mut_slice() {
            let mut stolen = *full;
            self.decrypt_block(&mut stolen);
            for (byte, stolen) in short.iter_mut().zip(stolen).skip(short_bytes) {
                *byte = stolen;
            }
            std::mem::swap(full, short);
        }

        // The blocks are now those of plain CBC.
        let mut previous = [0; BLOCK_BYTES];
        for block in &mut blocks {
            let ciphertext = *block;
            self.decrypt_block(block);
            xor(block, &previous);
            previous = ciphertext;
        }

        let mut text = blocks.concat();
        text.truncate(encrypted.len());
        text
    }
}

fn zero_padded(part: &[u8]) -> Block {
    let mut block = [0; BLOCK_BYTES];
    xor(&mut block, part);
    block
}

/// If `other` is shorter than a block, the remaining bytes stay unchanged.
fn xor(block: &mut Block, other: &[u8]) {
    for (byte, other) in block.iter_mut().zip(other) {
        *byte ^= other;
    }
}

#[cfg(test)]
mod tests {
    //! Tests against values produced by MIT Kerberos 1.20, and round trips.

    use proptest::prelude::*;

    use super::*;

    const CIPHERS: [Cipher; 4] = [
        Cipher::Aes128Sha1,
        Cipher::Aes256Sha1,
        Cipher::Aes128Sha256,
        Cipher::Aes256Sha384,
    ];
    const TEXTS: [&str; 4] = ["", "kafka", "0123456789abcdef", "0123456789abcdefghijklm"];
    /// For each cipher, texts encrypted with usage 11 and a checksum of "kafka" with usage 22.
    const VECTORS: [([&str; 4], &str); 4] = [
        (
            [
                "1825de0924654ca1d2a2fcdc3bb0284d9061703bba0b637428119753",
                "d5b3454acc99f9c98bf445fff1da92d36325ef37e950261406f1ce353fa97430f5",
                "501eb7b61a5f5cebe7dc899bb1e591e643f678d7678b4f6fe7f0bd7d0e1e80fd\
                 e6aa3a970709dd72420e0d32",
                "00c92067b207c740db1954f26730fd80ca7652a1632dc10c87532be4d9a70d07\
                 a0add938971df1af27236e4fc03ff2a3588d1a",
            ],
            "f1abe49f880ca37a87f7985c",
        ),
        (
            [
                "c7109f6ab5d999754c962204583ed4cec0f60a0482aee71ddec52d8e",
                "f5e682000bf6ddb6ebf8c445c56200343bda2156a6a597863944d9faa472f3aa47",
                "0054217d6acf151d801b0816270fa7ffc8e08f09c8a2d88cd7ebfd5c754567b0\
                 f6015dab49f123b956fbc74e",
                "14d122660fe3e84e8553bcb4ec7c3b6d78e7206bee5b348ed81c04de1a2d62fb\
                 a43f0989f9c8bddfac13eb2e87e38a901fbafa",
            ],
            "0dab77bba4c1f4ef111cffec",
        ),
        (
            [
                "d28ed59ed8d2481a590a11ba4c0cde2601d6d9064f6241891a1f5648d7cfa4eb",
                "a2584c81b5fc56e56b0d934795ba5f8d88376f9a2a03c22ed58d93cfa981587788bb8a6fe1",
                "cf7500e6c4ab0823e2507baf145e18aebd31a2ac4a829249038c1428587dc221\
                 a3db66e6d699b14df7726f999dd72971",
                "c7f71045f37b1a37b688015c1a7a81115fbcf5ef11012754689b95dcbc18b4c4\
                 589b63e5e3c551e20c67e8edd715a53bce0322be39fef6",
            ],
            "172e2ccf2c3149fe05731634c46a5091",
        ),
        (
            [
                "0e590d4c5542d598d28ee48d9c33b90907092c2209603a0918bf9710ca291d7e3199db64283d8040",
                "bb3466ec5e6e3b62f1d38e5f27d35cb2764944dc4a4cb1fdd681bf15573a3e8a\
                 db54e3bc8baedc733a71e7f975",
                "0dc288caaf53571d48bc580603c5a066430d1f12e7d496c4e85a7f678d0fcd72\
                 330179551a0a821a8147c35f841010479da5e14faff05832",
                "cda69398dddd00057e0131f2a4e798b99828e5d7735182d8a8f1a6cda4411530\
                 5698543287e68296e4e9092d3b48432bf170c418201cc0d675142fdb1c0263",
            ],
            "73ce69e9a0638676ca8758386157ed37ffea2e2d8b63f7d6",
        ),
    ];

    fn key(cipher: Cipher) -> Key {
        let bytes: Vec<u8> = (1..).take(cipher.key_bytes()).collect();
        Key::new(cipher, &bytes).unwrap()
    }

    fn bytes(hex: &str) -> Vec<u8> {
        hex.as_bytes()
            .chunks(2)
            .map(|pair| str::from_utf8(pair).unwrap())
            .map(|pair| u8::from_str_radix(pair, 16).unwrap())
            .collect()
    }

    #[test]
    fn ciphertexts_and_checksums_of_other_implementations_are_valid() {
        for (cipher, (messages, signature)) in CIPHERS.into_iter().zip(VECTORS) {
            let key = key(cipher);
            for (text, message) in TEXTS.iter().zip(messages) {
                let message = bytes(message);
                assert_eq!(
                    key.decrypt(11, &message).as_deref(),
                    Some(text.as_bytes()),
                    "{cipher:?} {text:?}"
                );
                assert_eq!(
                    key.decrypt(12, &message),
                    None,
                    "another use has another key"
                );
            }

            assert_eq!(
                key.sign(22, &[b"kaf", b"ka"]),
                bytes(signature),
                "{cipher:?}"
            );
            assert_eq!(Cipher::from_number(cipher.number()), Some(cipher));
        }

        assert_eq!(Cipher::from_number(23), None);
        assert!(Key::new(Cipher::Aes128Sha1, &[0; 32]).is_none());
    }

    proptest! {
        #[test]
        fn ciphertexts_round_trip_and_modified_ones_fail(
            which in 0usize..4,
            usage in any::<u32>(),
            confounder in any::<[u8; 16]>(),
            text in prop::collection::vec(any::<u8>(), 0..80),
            index in any::<prop::sample::Index>(),
        ) {
            let key = key(CIPHERS[which]);
            let mut message = key.encrypt(usage, &confounder, &text);
            prop_assert_eq!(key.decrypt(usage, &message), Some(text));

            let position = index.index(message.len());
            message[position] ^= 1;
            prop_assert_eq!(key.decrypt(usage, &message), None);
        }

        #[test]
        fn any_bytes_are_refused(
            which in 0usize..4,
            message in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            prop_assert_eq!(key(CIPHERS[which]).decrypt(2, &message), None);
        }
    }
}
