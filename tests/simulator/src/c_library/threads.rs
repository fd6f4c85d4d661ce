//! Threads, futexes, clocks, randomness and the limits of the machine.

use std::ffi::c_void;
use std::slice;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, cpu_set_t, pthread_attr_t, pthread_t, rlimit, timespec};

use super::duration;
use crate::kernel::{self, Result, Wait, block, preempt, sleep, with};

/// Value of the monotonic clock at the start of a simulation.
const UPTIME: Duration = Duration::from_secs(600);
const PR_FUTEX_HASH: i32 = 78;
const PR_FUTEX_HASH_SET_SLOTS: u64 = 1;
const OPEN_FILES_MAX: u64 = 100_000;
/// parking_lot passes a lock directly to a waiting thread if it has not done so for up to a
/// millisecond. It keeps that time for each hash of an address, which differs between runs. With
/// this delay, it always passes the lock.
const PARKING_LOT_WAKE: Duration = Duration::from_millis(1);

type Routine = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

replace! {
    fn pthread_create(handle: *mut pthread_t, attributes: *const pthread_attr_t, routine: Routine, argument: *mut c_void) -> i32 {
        with(|kernel| {
            let start = Box::new((kernel.next_thread(), routine, argument));
            let error = pthread_create(handle, attributes, run_thread, Box::into_raw(start).cast());
            assert_eq!(error, 0, "failed to start a real thread");
            kernel.add_thread(*handle);
        });
        Ok(())
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> i32 {
        if let Some(thread) = with(|kernel| kernel.find_thread(handle)) {
            block(Wait::Exit(thread), None);
        }
        Ok(with(|_| pthread_join(handle, result)))
    }

    fn syscall(number: i64, first: *mut u32, second: usize, third: usize, fourth: *const timespec, fifth: usize, sixth: usize) -> isize {
        match number {
            libc::SYS_futex => futex(first, second as i32, third as u32, fourth),
            libc::SYS_getrandom => Ok(getrandom(first.cast(), second, 0).cast_unsigned()),
            libc::SYS_statx => super::directories::read_mount_id(first.addr() as i32, &mut *(fifth as *mut libc::statx)),
            _ => Err(Errno::ENOSYS),
        }
    }

    fn sched_getcpu() -> i32 {
        Ok(())
    }

    fn sched_yield() -> i32 {
        sleep(Duration::ZERO);
        Ok(())
    }

    fn clock_gettime(clock: i32, time: *mut timespec) -> i32 {
        let now = with(|kernel| if clock == libc::CLOCK_REALTIME { kernel.wall_clock() } else { UPTIME + kernel.now });
        *time = timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: now.subsec_nanos().into() };
        Ok(())
    }

    fn clock_nanosleep(clock: i32, flags: i32, time: *const timespec, rest: *mut timespec) -> i32 {
        sleep(if flags == libc::TIMER_ABSTIME { until(&*time) } else { duration(&*time) });
        Ok(())
    }

    fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
        with(|kernel| kernel.random.fill(slice::from_raw_parts_mut(buffer, len)));
        Ok(len)
    }

    fn sched_getaffinity(process: i32, size: usize, cores: *mut cpu_set_t) -> i32 {
        libc::CPU_ZERO(&mut *cores);
        (0..with(|kernel| kernel.hardware.cores)).for_each(|core| libc::CPU_SET(core, &mut *cores));
        Ok(())
    }

    fn getrlimit(resource: u32, limit: *mut rlimit) -> i32 where (resource == libc::RLIMIT_NOFILE) {
        *limit = rlimit { rlim_cur: OPEN_FILES_MAX, rlim_max: OPEN_FILES_MAX };
        Ok(())
    }
}

unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` passes this box, with a routine and its argument.
    unsafe {
        let (thread, routine, argument) =
            *Box::from_raw(start.cast::<(usize, Routine, *mut c_void)>());
        super::allocator::PROCESS.set(kernel::enter(thread));
        routine(argument)
    }
}

unsafe fn futex(
    word: *mut u32,
    operation: i32,
    value: u32,
    timeout: *const timespec,
) -> Result<usize> {
    let (standard, parking_lot) = (Wait::Futex(word.addr()), Wait::ParkingLot(word.addr()));
    // SAFETY: a wait has a valid word and an optional timeout, and no other thread runs.
    let was_woken = unsafe {
        match operation & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE => {
                let woken = with(|kernel| {
                    let parked = kernel.wake(parking_lot, value as usize);
                    kernel.now += PARKING_LOT_WAKE * parked as u32;
                    parked + kernel.wake(standard, value as usize)
                });
                preempt();
                return Ok(woken);
            }
            _ if *word != value => return Err(Errno::EAGAIN),
            libc::FUTEX_WAIT => block(parking_lot, timeout.as_ref().map(duration)),
            libc::FUTEX_WAIT_BITSET => block(standard, timeout.as_ref().map(until)),
            _ => return Err(Errno::ENOSYS),
        }
    };
    if was_woken {
        Ok(0)
    } else {
        Err(Errno::ETIMEDOUT)
    }
}

fn until(deadline: &timespec) -> Duration {
    duration(deadline).saturating_sub(UPTIME + with(|kernel| kernel.now))
}

/// Keeps all threads that start later on one real core, where a switch between them is several
/// times faster. `index` counts the permitted cores; without it, the current one is used. A failure
/// only costs time.
pub fn stay_on_core(index: Option<usize>) {
    // SAFETY: the pointers refer to local variables, and an empty set consists of zeros.
    unsafe {
        let mut set: cpu_set_t = std::mem::zeroed();
        sched_getaffinity(0, size_of_val(&set), &raw mut set);
        let permitted = (0..libc::CPU_SETSIZE as usize).filter(|core| libc::CPU_ISSET(*core, &set));
        let core = index.and_then(|index| permitted.cycle().nth(index));
        libc::CPU_ZERO(&mut set);
        libc::CPU_SET(core.unwrap_or(sched_getcpu().max(0) as usize), &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
        // The threads of crashed processes wait forever, and would fill the 16 default buckets of
        // Linux 6.17 and later.
        libc::prctl(
            PR_FUTEX_HASH,
            PR_FUTEX_HASH_SET_SLOTS,
            4096_u64,
            0_u64,
            0_u64,
        );
        // A woken thread then does not preempt the previous one, which is about to wait.
        libc::sched_setscheduler(
            0,
            libc::SCHED_BATCH,
            &libc::sched_param { sched_priority: 0 },
        );
    }
}
