//! Threads, futexes, clocks, randomness and the limits of the machine.
//!
//! `replace!` defines functions that take the place of those of the C library for simulated
//! threads. `Ok(())` returns 0, and an `Err` sets `errno`. Simulated threads are real, but only the
//! one that has the turn runs. It passes the turn on in `block` and `sleep`, and sometimes in
//! `preempt`.
//!
//! `with` calls the simulated kernel. Inside it, a thread counts as not simulated, so a replaced
//! function calls its original.

use std::ffi::c_void;
use std::slice;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, cpu_set_t, pthread_attr_t, pthread_t, rlimit, timespec};

use super::duration;
use crate::kernel::{self, Result, ThreadId, Wait, block, preempt, sleep, with};

/// Value of the monotonic clock at the start of a simulation.
const UPTIME: Duration = Duration::from_secs(600);
/// The option of `prctl` for the futex hash table of a process, from `linux/prctl.h`.
const PR_FUTEX_HASH: i32 = 78;
const PR_FUTEX_HASH_SET_SLOTS: u64 = 1;
const FUTEX_HASH_SLOTS: u64 = 4096;
const OPEN_FILES_MAX: u64 = 100_000;
/// Simulated time that passes when a thread of parking_lot is woken. It keeps runs deterministic.
///
/// When parking_lot releases a lock, it hands the lock directly to a waiting thread only if a
/// fairness timer of up to a millisecond has expired. The timer is selected by the address of the
/// lock, which differs between runs. This delay lets every timer expire, so the address does not
/// matter.
const PARKING_LOT_WAKE: Duration = Duration::from_millis(1);

type Routine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// The argument of [`run_thread`].
struct ThreadStart {
    thread: ThreadId,
    routine: Routine,
    argument: *mut c_void,
}

replace! {
    fn pthread_create(
        handle: *mut pthread_t,
        attributes: *const pthread_attr_t,
        routine: Routine,
        argument: *mut c_void,
    ) -> i32 {
        with(|kernel| {
            let thread = kernel.next_thread();
            let start = Box::into_raw(Box::new(ThreadStart { thread, routine, argument }));

            // Inside the kernel, this calls the original function.
            let error = pthread_create(handle, attributes, run_thread, start.cast());
            assert_eq!(error, 0, "failed to start a real thread");
            kernel.add_thread(*handle);
        });
        Ok(())
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> i32 {
        if let Some(thread) = with(|kernel| kernel.find_thread(handle)) {
            block(Wait::Exit(thread), None);
        }

        // The original function really blocks. This cannot deadlock, because the other thread has
        // left the simulation and ends without being scheduled again.
        Ok(with(|_| pthread_join(handle, result)))
    }

    /// The meaning of the arguments depends on the call. They are declared with the types that
    /// `SYS_futex` needs, and are cast for the other calls.
    fn syscall(
        number: i64,
        first: *mut u32,
        second: usize,
        third: usize,
        fourth: *const timespec,
        fifth: usize,
        sixth: usize,
    ) -> isize {
        match number {
            libc::SYS_futex => {
                let operation = second as i32;
                let value = third as u32;
                futex(first, operation, value, fourth)
            }
            libc::SYS_getrandom => {
                let buffer = first.cast::<u8>();
                let len = second;
                Ok(getrandom(buffer, len, 0).cast_unsigned())
            }
            libc::SYS_statx => {
                let fd = first.addr() as i32;
                let result = &mut *(fifth as *mut libc::statx);
                super::directories::read_mount_id(fd, result)
            }
            _ => Err(Errno::ENOSYS),
        }
    }

    /// All threads run on core 0.
    fn sched_getcpu() -> i32 {
        Ok(0_i32)
    }

    fn sched_yield() -> i32 {
        sleep(Duration::ZERO);
        Ok(())
    }

    fn clock_gettime(clock: i32, time: *mut timespec) -> i32 {
        let now = with(|kernel| match clock {
            libc::CLOCK_REALTIME => kernel.wall_clock(),
            _ => UPTIME + kernel.now,
        });
        *time = timespec {
            tv_sec: now.as_secs().cast_signed(),
            tv_nsec: now.subsec_nanos().into(),
        };
        Ok(())
    }

    fn clock_nanosleep(clock: i32, flags: i32, time: *const timespec, rest: *mut timespec) -> i32 {
        let delay = if flags == libc::TIMER_ABSTIME { until(&*time) } else { duration(&*time) };
        sleep(delay);
        Ok(())
    }

    fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
        with(|kernel| kernel.random.fill(slice::from_raw_parts_mut(buffer, len)));
        Ok(len)
    }

    fn sched_getaffinity(process: i32, size: usize, cores: *mut cpu_set_t) -> i32 {
        let count = with(|kernel| kernel.hardware.cores);

        libc::CPU_ZERO(&mut *cores);
        for core in 0..count {
            libc::CPU_SET(core, &mut *cores);
        }
        Ok(())
    }

    fn getrlimit(resource: u32, limit: *mut rlimit) -> i32 where (resource == libc::RLIMIT_NOFILE) {
        *limit = rlimit { rlim_cur: OPEN_FILES_MAX, rlim_max: OPEN_FILES_MAX };
        Ok(())
    }
}

/// The start routine of each simulated thread. It waits for the first turn of the thread.
unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` passes this box, with a routine and its argument.
    unsafe {
        let ThreadStart {
            thread,
            routine,
            argument,
        } = *Box::from_raw(start.cast::<ThreadStart>());
        let process = kernel::enter(thread);
        super::allocator::PROCESS.set(process);
        routine(argument)
    }
}

/// Waits on a futex or wakes it. The kind of wait identifies the caller: parking_lot uses
/// `FUTEX_WAIT` with a duration, and the standard library `FUTEX_WAIT_BITSET` with a deadline.
unsafe fn futex(
    word: *mut u32,
    operation: i32,
    value: u32,
    timeout: *const timespec,
) -> Result<usize> {
    let address = word.addr();
    let command = operation & libc::FUTEX_CMD_MASK;
    if command == libc::FUTEX_WAKE {
        return Ok(wake_futex(address, value as usize));
    }

    // SAFETY: a wait has a valid word and an optional timeout, and no other thread runs.
    let was_woken = unsafe {
        if *word != value {
            return Err(Errno::EAGAIN);
        }
        match command {
            libc::FUTEX_WAIT => block(Wait::ParkingLot(address), timeout.as_ref().map(duration)),
            libc::FUTEX_WAIT_BITSET => block(Wait::Futex(address), timeout.as_ref().map(until)),
            _ => return Err(Errno::ENOSYS),
        }
    };

    if was_woken {
        Ok(0)
    } else {
        Err(Errno::ETIMEDOUT)
    }
}

/// Wakes up to `limit` threads that wait on a futex, and returns their number.
fn wake_futex(address: usize, limit: usize) -> usize {
    let woken = with(|kernel| {
        let unparked = kernel.wake(Wait::ParkingLot(address), limit);
        kernel.now += PARKING_LOT_WAKE * unparked as u32;
        unparked + kernel.wake(Wait::Futex(address), limit)
    });
    preempt();
    woken
}

/// Returns the time that remains until a deadline on the monotonic clock.
fn until(deadline: &timespec) -> Duration {
    let now = UPTIME + with(|kernel| kernel.now);
    duration(deadline).saturating_sub(now)
}

/// Keeps all threads that start later on one real core, and tunes the real kernel for fast switches
/// between them. Errors are ignored, because they only make the simulation slower.
///
/// The caller is not a simulated thread, so the replaced functions call their originals.
pub fn stay_on_core(index: Option<usize>) {
    pin_to_core(index);
    enlarge_futex_table();
    disable_wakeup_preemption();
}

/// Restricts the thread to the permitted core with this index, or else to its current core. A
/// switch between threads is several times faster on a single core.
fn pin_to_core(index: Option<usize>) {
    // SAFETY: the pointers refer to local variables, and an empty set consists of zeros.
    unsafe {
        let mut set: cpu_set_t = std::mem::zeroed();
        sched_getaffinity(0, size_of_val(&set), &raw mut set);
        let permitted = (0..libc::CPU_SETSIZE as usize).filter(|core| libc::CPU_ISSET(*core, &set));
        // An index beyond the last permitted core wraps around.
        let requested_core = index.and_then(|index| permitted.cycle().nth(index));
        // `sched_getcpu` returns -1 after a failure, and core 0 is then used.
        let current_core = sched_getcpu().max(0) as usize;

        libc::CPU_ZERO(&mut set);
        libc::CPU_SET(requested_core.unwrap_or(current_core), &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
    }
}

/// The threads of crashed processes wait on futexes forever. Since Linux 6.17, a process has its
/// own futex hash table with only 16 buckets by default, which these threads would fill.
fn enlarge_futex_table() {
    // SAFETY: this option takes only integers.
    unsafe {
        libc::prctl(
            PR_FUTEX_HASH,
            PR_FUTEX_HASH_SET_SLOTS,
            FUTEX_HASH_SLOTS,
            0_u64,
            0_u64,
        );
    }
}

/// Prevents a woken thread from preempting the thread that has woken it and is about to wait.
fn disable_wakeup_preemption() {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: the pointer refers to a local variable.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters);
    }
}
