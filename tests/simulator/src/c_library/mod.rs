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

/// Defines functions of the C library. A body runs if the thread is simulated and the condition
/// holds. Its error becomes `errno`.
macro_rules! replace {
    ($($(#[$doc:meta])* fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty $(where ($condition:expr))? $body:block)*) => {$(
        $(#[$doc])*
        #[unsafe(no_mangle)]
        #[allow(unused_unsafe, clippy::redundant_closure_call)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $output {
            use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
            static ORIGINAL: AtomicPtr<std::ffi::c_void> = AtomicPtr::new(std::ptr::null_mut());
            if crate::kernel::is_simulated() $(&& $condition)? {
                // SAFETY: see the documentation of the module.
                return super::Returned::<$output>::returned((|| -> crate::kernel::Result<_> { unsafe { $body } })());
            }
            // SAFETY: the name ends with a null byte, and the C library defines it with this
            // signature.
            unsafe {
                if ORIGINAL.load(Relaxed).is_null() {
                    let name = concat!(stringify!($name), "\0");
                    ORIGINAL.store(nix::libc::dlsym(nix::libc::RTLD_NEXT, name.as_ptr().cast()), Relaxed);
                }
                let original: unsafe extern "C" fn($($type),*) -> $output = std::mem::transmute(ORIGINAL.load(Relaxed));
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

/// Converts a result to the return value of a C function.
trait Returned<C> {
    fn returned(self) -> C;
}

macro_rules! returned {
    ($($value:ty => $output:ty: $convert:expr, $failure:expr;)*) => {$(
        impl Returned<$output> for Result<$value> {
            fn returned(self) -> $output {
                self.inspect_err(|errno| errno.set()).map_or($failure, $convert)
            }
        }
    )*};
}

returned! {
    () => i32: |()| 0, -1;
    i32 => i32: |value| value, -1;
    usize => isize: usize::cast_signed, -1;
    *mut u8 => *mut c_void: <*mut u8>::cast, nix::libc::MAP_FAILED;
}

impl<T> Returned<*mut T> for Result<*mut T> {
    fn returned(self) -> *mut T {
        self.inspect_err(|errno| errno.set()).unwrap_or_default()
    }
}

unsafe fn text<'a>(pointer: *const c_char) -> &'a str {
    // SAFETY: the caller passes a C string.
    unsafe { CStr::from_ptr(pointer) }
        .to_str()
        .unwrap_or_default()
}

unsafe fn gather(parts: *const iovec, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    // SAFETY: the caller passes `count` readable buffers.
    unsafe {
        for part in std::slice::from_raw_parts(parts, count) {
            bytes.extend_from_slice(std::slice::from_raw_parts(
                part.iov_base.cast(),
                part.iov_len,
            ));
        }
    }
    bytes
}

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}
