//! The functions of the C library that this program replaces, so that unchanged code runs on the
//! simulated [`kernel`](crate::kernel).
//!
//! The linker prefers a definition in the program to one in a shared library. For threads outside
//! the simulation, each function calls the original. The functions only convert arguments and
//! results, and support only the flags that a node uses.
//!
//! # Safety
//!
//! Each function requires of its pointers what its manual page requires. Variadic functions are
//! defined with fixed integer arguments, which have the same calling convention on x86-64 and ARM64
//! Linux.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_void};
use std::time::Duration;

use nix::libc::{iovec, timespec};

use crate::kernel::Result;

/// Defines functions of the C library.
///
/// The body runs if the calling thread is simulated and the optional `where` condition holds.
/// Otherwise, the call goes to the original function. The body returns a `kernel::Result`, which
/// `ReturnValue` converts: `Ok(())` becomes 0, and an error sets `errno`.
macro_rules! replace {
    ($(
        $(#[$doc:meta])*
        fn $name:ident($($argument:ident: $type:ty),* $(,)?) -> $output:ty
        $(where ($condition:expr))?
        $body:block
    )*) => {$(
        $(#[$doc])*
        #[unsafe(no_mangle)]
        #[allow(unused_unsafe, clippy::redundant_closure_call)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $output {
            use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
            static ORIGINAL: AtomicPtr<std::ffi::c_void> = AtomicPtr::new(std::ptr::null_mut());

            if crate::kernel::is_simulated() $(&& $condition)? {
                // The closure lets the body use `?` and `return`.
                // SAFETY: see the documentation of the module.
                let result = (|| -> crate::kernel::Result<_> { unsafe { $body } })();
                return super::ReturnValue::<$output>::return_value(result);
            }

            // SAFETY: the name ends with a null byte, and the C library defines it with this
            // signature.
            unsafe {
                if ORIGINAL.load(Relaxed).is_null() {
                    let name = concat!(stringify!($name), "\0");
                    let address = nix::libc::dlsym(nix::libc::RTLD_NEXT, name.as_ptr().cast());
                    ORIGINAL.store(address, Relaxed);
                }

                let original: unsafe extern "C" fn($($type),*) -> $output =
                    std::mem::transmute(ORIGINAL.load(Relaxed));
                original($($argument),*)
            }
        }
    )*};
}

mod allocator;
mod directories;
mod files;
mod sockets;
mod threads;

pub use self::allocator::allocated_bytes;
pub use self::threads::stay_on_core;

/// Converts a result to the return value of a C function, and sets `errno` after an error.
trait ReturnValue<C> {
    fn return_value(self) -> C;
}

impl ReturnValue<i32> for Result<()> {
    fn return_value(self) -> i32 {
        or_set_errno(self.and(Ok(0)), -1)
    }
}

impl ReturnValue<i32> for Result<i32> {
    fn return_value(self) -> i32 {
        or_set_errno(self, -1)
    }
}

impl ReturnValue<isize> for Result<usize> {
    fn return_value(self) -> isize {
        or_set_errno(self.map(usize::cast_signed), -1)
    }
}

/// The result of `mmap`, whose failure is not a null pointer.
impl ReturnValue<*mut c_void> for Result<*mut u8> {
    fn return_value(self) -> *mut c_void {
        or_set_errno(self.map(<*mut u8>::cast), nix::libc::MAP_FAILED)
    }
}

impl<T> ReturnValue<*mut T> for Result<*mut T> {
    fn return_value(self) -> *mut T {
        or_set_errno(self, std::ptr::null_mut())
    }
}

fn or_set_errno<T>(result: Result<T>, failure: T) -> T {
    match result {
        Ok(value) => value,
        Err(errno) => {
            errno.set();
            failure
        }
    }
}

/// Borrows a C string. One that is not UTF-8 counts as empty.
unsafe fn text<'a>(pointer: *const c_char) -> &'a str {
    // SAFETY: the caller passes a C string.
    let string = unsafe { CStr::from_ptr(pointer) };
    string.to_str().unwrap_or_default()
}

/// Concatenates the buffers of a vectored write.
unsafe fn gather(parts: *const iovec, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    // SAFETY: the caller passes `count` readable buffers.
    unsafe {
        for part in std::slice::from_raw_parts(parts, count) {
            let part = std::slice::from_raw_parts(part.iov_base.cast(), part.iov_len);
            bytes.extend_from_slice(part);
        }
    }
    bytes
}

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}
