//! Fuzzes every request by API key and version: a request that passes the check decodes without a
//! panic and within the memory limit of the check.
#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};

use libfuzzer_sys::fuzz_target;
use ottla_wire::schema::every::through_kafka_protocol;
use ottla_wire::schema::{check, memory_limit_bytes, message, sample::sample};

/// Allocator that counts all allocated bytes. The fuzzer runs one input at a time.
struct Counting;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

// SAFETY: forwards all calls to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of the system allocator.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of the system allocator.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

fuzz_target!(|data: &[u8]| {
    let [key, version, form, rest @ ..] = data else {
        return;
    };
    let key = i16::from(*key);
    let version = i16::from(*version);
    let body = match form % 4 {
        0 => rest.to_vec(),
        form => match message(key).filter(|m| (m.first..=m.last).contains(&version)) {
            Some(message) => changed(sample(message, version, form == 1).body, rest),
            None => return,
        },
    };
    let before = ALLOCATED.load(Ordering::Relaxed);
    let checked = check(key, version, &body);
    assert!(
        ALLOCATED.load(Ordering::Relaxed) - before < 256,
        "the check allocates"
    );
    if checked.is_err() {
        return;
    }
    let before = ALLOCATED.load(Ordering::Relaxed);
    if through_kafka_protocol(key, version, &body).is_none() {
        return;
    }
    // `through_kafka_protocol` copies the body once, and encodes it again into a buffer that
    // doubles as it grows.
    let copies = 8 * body.len() + 1024;
    let allocated = ALLOCATED.load(Ordering::Relaxed) - before;
    assert!(
        allocated <= memory_limit_bytes(body.len()) + copies,
        "{allocated} bytes for {}",
        body.len()
    );
});

/// Returns the sample with bytes overwritten and inserted. Three bytes of input determine the
/// position, the kind and the value of each change.
fn changed(mut body: Vec<u8>, changes: &[u8]) -> Vec<u8> {
    for &[at, how, what] in changes.as_chunks().0 {
        let at = usize::from(at) % (body.len() + 1);
        match how % 4 {
            0 => body.insert(at, what),
            1 if at < body.len() => drop(body.remove(at)),
            2 => body.truncate(at),
            _ if at < body.len() => body[at] = what,
            _ => {}
        }
    }
    body
}
