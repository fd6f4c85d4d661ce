//! Fuzzes the splitting of received bytes into frames and the parsing of their headers: no bytes
//! are lost, no frame exceeds the limit, and nothing panics.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ottla_net::inbound::Inbound;
use ottla_wire::header::RequestHeader;

const FRAME_BYTES_MAX: usize = 10_000;

fuzz_target!(|data: &[u8]| {
    let Some((step, bytes)) = data.split_first() else {
        return;
    };
    let mut inbound = Inbound::new(Default::default(), FRAME_BYTES_MAX);
    let mut taken = 0;
    let mut given = 0;
    for piece in bytes.chunks(usize::from(*step).max(1)) {
        inbound.read_buffer().extend_from_slice(piece);
        given += piece.len();
        loop {
            match inbound.next_frame() {
                Ok(Some(mut frame)) => {
                    assert!(frame.len() <= FRAME_BYTES_MAX);
                    taken += 4 + frame.len();
                    assert_eq!(frame, bytes[taken - frame.len()..taken]);
                    let _ = RequestHeader::read(&mut frame);
                }
                Ok(None) => break,
                Err(_) => return,
            }
        }
        assert!(taken <= given);
        assert!(inbound.read_buffer().capacity() <= 2 * given + (512 << 10));
    }
});
