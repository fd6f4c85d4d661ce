//! Fuzzes the formats of tiered storage: metadata records, manifests, chunks and indexes. Nothing
//! panics.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ottla_tier::Catalog;
use ottla_tier::format::chunks::{ChunkDecoder, Transform};
use ottla_tier::format::indexes::{decode_aborted, decode_epochs};
use ottla_tier::format::manifest::{ChunkIndex, Manifest};
use ottla_tier::format::records::ObjectName;

fuzz_target!(|data: &[u8]| {
    // The size of a chunk and of the file, and then the encoded sizes of the chunks and the
    // objects, separated by the byte 0xfe.
    let Some((&[a, b, c, d, e, f, g, h], rest)) = data.split_first_chunk() else {
        return;
    };
    let [original_chunk_size, original_file_size] =
        [[a, b, c, d], [e, f, g, h]].map(u32::from_be_bytes);
    let mut objects = rest.split(|byte| *byte == 0xfe);
    let sizes = objects.next().filter(|sizes| !sizes.is_empty());
    let sizes = sizes.map(|sizes| String::from_utf8_lossy(sizes).into_owned());
    let transform = Transform {
        is_compressed: sizes.is_some(),
        cipher: None,
    };
    let index = match sizes {
        Some(transformed_chunks) => ChunkIndex::Variable {
            original_chunk_size,
            original_file_size,
            transformed_chunks,
        },
        None => ChunkIndex::Fixed {
            original_chunk_size,
            original_file_size,
            transformed_chunk_size: 0,
            final_transformed_chunk_size: 0,
        },
    };
    let decoder = ChunkDecoder::new(&index, transform);
    let mut catalog = Catalog::default();
    for bytes in objects {
        catalog.apply(bytes);
        let _ = ObjectName {
            prefix: String::new(),
            path: String::new(),
        }
        .apply(bytes);
        let _ = serde_json::from_slice::<Manifest>(bytes).map(|manifest| manifest.segment_record());
        let _ = (decode_epochs(bytes), decode_aborted(bytes, 0..i64::MAX));
        if let Ok(decoder) = &decoder {
            let all = 0..decoder.file_bytes;
            let _ = (
                decoder.stored_range(&all),
                decoder.decode(&all, bytes, |_| {}),
            );
        }
    }
});
