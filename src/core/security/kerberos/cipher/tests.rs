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
            "501eb7b61a5f5cebe7dc899bb1e591e643f678d7678b4f6fe7f0bd7d0e1e80fde6aa3a970709dd72420e0d32",
            "00c92067b207c740db1954f26730fd80ca7652a1632dc10c87532be4d9a70d07a0add938971df1af27236e4fc03ff2a3588d1a",
        ],
        "f1abe49f880ca37a87f7985c",
    ),
    (
        [
            "c7109f6ab5d999754c962204583ed4cec0f60a0482aee71ddec52d8e",
            "f5e682000bf6ddb6ebf8c445c56200343bda2156a6a597863944d9faa472f3aa47",
            "0054217d6acf151d801b0816270fa7ffc8e08f09c8a2d88cd7ebfd5c754567b0f6015dab49f123b956fbc74e",
            "14d122660fe3e84e8553bcb4ec7c3b6d78e7206bee5b348ed81c04de1a2d62fba43f0989f9c8bddfac13eb2e87e38a901fbafa",
        ],
        "0dab77bba4c1f4ef111cffec",
    ),
    (
        [
            "d28ed59ed8d2481a590a11ba4c0cde2601d6d9064f6241891a1f5648d7cfa4eb",
            "a2584c81b5fc56e56b0d934795ba5f8d88376f9a2a03c22ed58d93cfa981587788bb8a6fe1",
            "cf7500e6c4ab0823e2507baf145e18aebd31a2ac4a829249038c1428587dc221a3db66e6d699b14df7726f999dd72971",
            "c7f71045f37b1a37b688015c1a7a81115fbcf5ef11012754689b95dcbc18b4c4589b63e5e3c551e20c67e8edd715a53bce0322be39fef6",
        ],
        "172e2ccf2c3149fe05731634c46a5091",
    ),
    (
        [
            "0e590d4c5542d598d28ee48d9c33b90907092c2209603a0918bf9710ca291d7e3199db64283d8040",
            "bb3466ec5e6e3b62f1d38e5f27d35cb2764944dc4a4cb1fdd681bf15573a3e8adb54e3bc8baedc733a71e7f975",
            "0dc288caaf53571d48bc580603c5a066430d1f12e7d496c4e85a7f678d0fcd72330179551a0a821a8147c35f841010479da5e14faff05832",
            "cda69398dddd00057e0131f2a4e798b99828e5d7735182d8a8f1a6cda44115305698543287e68296e4e9092d3b48432bf170c418201cc0d675142fdb1c0263",
        ],
        "73ce69e9a0638676ca8758386157ed37ffea2e2d8b63f7d6",
    ),
];

fn key(cipher: Cipher) -> Key {
    let bytes: Vec<u8> = (1..).take(cipher.key_bytes()).collect();
    Key::new(cipher, &bytes).unwrap()
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2).map(|pair| str::from_utf8(pair).unwrap());
    digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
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
            assert_eq!(key.decrypt(12, &message), None, "another use has another key");
        }
        assert_eq!(key.sign(22, &[b"kaf", b"ka"]), bytes(signature), "{cipher:?}");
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
    fn any_bytes_are_refused(which in 0usize..4, message in prop::collection::vec(any::<u8>(), 0..80)) {
        prop_assert_eq!(key(CIPHERS[which]).decrypt(2, &message), None);
    }
}
