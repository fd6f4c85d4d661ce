//! Tests with hanging disks, simulated by gates that the test opens.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use super::*;

const A: Uuid = Uuid::from_u128(1);
const B: Uuid = Uuid::from_u128(2);
/// Timeout that is far longer than any operation that does not hang.
const TIMEOUT: Duration = Duration::from_secs(20);

struct TestDirs {
    runtime: Runtime,
    dir_io: Arc<DirIo>,
}

impl TestDirs {
    fn new(threads: usize) -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .enable_all()
            .build()
            .unwrap();
        let entered = runtime.enter();
        let dir_io = Arc::new(DirIo::new(&[A, B]));
        drop(entered);

        Self { runtime, dir_io }
    }

    /// Runs work for a directory in a separate task.
    fn run<T: Send + 'static>(
        &self,
        dir: Uuid,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> tokio::task::JoinHandle<Option<T>> {
        let dir_io = self.dir_io.clone();
        self.runtime
            .spawn(async move { dir_io.run(dir, &QueuedJobs::default(), work).done().await })
    }

    fn wait<T>(&self, task: tokio::task::JoinHandle<Option<T>>) -> T {
        let waited = async { tokio::time::timeout(TIMEOUT, task).await };
        self.runtime.block_on(waited).unwrap().unwrap().unwrap()
    }
}

/// Returns work that hangs until the sender is dropped.
fn hang() -> (mpsc::Sender<()>, impl FnOnce() + Send + 'static) {
    let (open, gate) = mpsc::channel();
    (open, move || {
        let _ = gate.recv();
    })
}

#[test]
fn writes_run_inline_if_the_disk_responds() {
    let world = TestDirs::new(3);
    let dir_io = world.dir_io.clone();

    let done = world.runtime.spawn(async move {
        let caller = std::thread::current().id();
        let is_on_caller = move || std::thread::current().id() == caller;
        matches!(
            dir_io.run(A, &QueuedJobs::default(), is_on_caller),
            SubmittedJob::Done(true)
        )
    });
    assert!(world.runtime.block_on(done).unwrap());
}

#[test]
fn a_directory_hangs_only_while_the_same_write_is_running() {
    const LIMIT: Duration = Duration::from_secs(3600);
    let world = TestDirs::new(3);
    let start = Instant::now();
    let is_hanging = |dir, limits| world.dir_io.is_hanging(dir, LIMIT, start + LIMIT * limits);

    for limits in [0, 2] {
        let write = world.dir_io.watch.enter(0).unwrap();
        assert!(!is_hanging(A, limits));
        assert!(is_hanging(A, limits + 1) && !is_hanging(B, limits + 1));
        write.leave();
    }

    assert!(!is_hanging(A, 4));
}

#[test]
fn a_hanging_directory_blocks_no_other_directory_and_loses_no_job() {
    let world = TestDirs::new(3);
    let mut gates = Vec::new();
    let mut hung = Vec::new();
    for _ in 0..50 {
        let (gate, work) = hang();
        gates.push(gate);
        hung.push(world.run(B, work));
    }

    for _ in 0..100 {
        let started_at = Instant::now();
        world.wait(world.run(A, || {}));
        assert!(
            started_at.elapsed() < TIMEOUT / 2,
            "{:?}",
            started_at.elapsed()
        );
    }
    assert!(hung.iter().all(|hung| !hung.is_finished()));

    drop(gates);
    for hung in hung {
        world.wait(hung);
    }
}

#[test]
fn sockets_are_polled_while_the_polling_thread_hangs() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let world = TestDirs::new(3);

    // The task that reads from the first socket hangs in directory B. Another thread must then poll
    // the second socket.
    let dir_io = world.dir_io.clone();
    let (gate, work) = hang();
    let (hung, second) = world.runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let client = || async { tokio::net::TcpStream::connect(address).await.unwrap() };
        let mut first = client().await;
        let mut second = client().await;
        let (mut hangs, _) = listener.accept().await.unwrap();
        let (mut echoes, _) = listener.accept().await.unwrap();

        let hung = tokio::spawn(async move {
            hangs.read_u8().await.unwrap();
            dir_io.run(B, &QueuedJobs::default(), work).done().await
        });
        tokio::spawn(async move {
            while let Ok(byte) = echoes.read_u8().await {
                echoes.write_u8(byte).await.unwrap();
            }
        });

        first.write_u8(1).await.unwrap();
        for byte in 0..20 {
            second.write_u8(byte).await.unwrap();
            let echo = tokio::time::timeout(TIMEOUT, second.read_u8()).await;
            assert_eq!(echo.unwrap().unwrap(), byte);
        }
        (hung, second)
    });

    assert!(!hung.is_finished());
    drop((gate, second));
    world.wait(hung);
}

#[test]
fn a_woken_task_does_not_wait_for_a_hanging_task() {
    let world = TestDirs::new(3);
    let dir_io = world.dir_io.clone();
    let (gate, work) = hang();
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let woken = world.runtime.spawn(async move { receiver.await.ok() });

    let hung = world.runtime.spawn(async move {
        // Give the other task time to start waiting.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let dir_io_in_job = dir_io.clone();
        dir_io.run(A, &QueuedJobs::default(), move || {
            sender.send(()).unwrap();
            dir_io_in_job.record_woken(A);
        });
        dir_io.run(B, &QueuedJobs::default(), work).done().await
    });

    world.wait(woken);
    assert!(!hung.is_finished());

    drop(gate);
    world.wait(hung);
}

#[test]
fn queued_jobs_run_in_order() {
    let world = TestDirs::new(3);
    let done = Arc::new(Mutex::new(Vec::new()));
    let (gate, work) = hang();
    let hung = world.run(B, work);

    let dir_io = world.dir_io.clone();
    let list = done.clone();
    let queued = world.runtime.spawn(async move {
        let mut jobs = Vec::new();
        let mut gate = Some(gate);
        let queued_jobs = QueuedJobs::default();
        for number in 0..1000 {
            let list = list.clone();
            jobs.push(dir_io.run(B, &queued_jobs, move || list.lock().push(number)));
            if number == 500 {
                // The disk no longer hangs, so some of the work may run directly again.
                drop(gate.take());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            tokio::task::yield_now().await;
        }

        for job in jobs {
            job.done().await.unwrap();
        }
        Some(())
    });

    world.wait(queued);
    world.wait(hung);
    assert_eq!(*done.lock(), (0..1000).collect::<Vec<_>>());
}

/// Queues a job that hangs. Returns whether later work for its partition, and for another one, runs
/// directly.
fn runs_inline_beside_a_queued_job(queue_stuck_timeout: Duration) -> [bool; 2] {
    let mut world = TestDirs::new(3);
    Arc::get_mut(&mut world.dir_io).unwrap().queue_stuck_timeout = queue_stuck_timeout;
    let own = QueuedJobs::default();
    let other = QueuedJobs::default();
    let (_gate, work) = hang();
    let _hung = world.dir_io.queue(A, &own, work);

    [&own, &other].map(|queued_jobs| {
        matches!(
            world.dir_io.run(A, queued_jobs, || {}),
            SubmittedJob::Done(())
        )
    })
}

#[test]
fn only_other_partitions_bypass_a_queue_that_makes_progress() {
    assert_eq!(
        runs_inline_beside_a_queued_job(Duration::MAX),
        [false, true]
    );
}

#[test]
fn no_partition_bypasses_a_stuck_queue() {
    assert_eq!(
        runs_inline_beside_a_queued_job(Duration::ZERO),
        [false, false]
    );
}

#[test]
fn a_partition_keeps_its_queue_until_its_jobs_are_finished() {
    let world = TestDirs::new(3);
    let queued_jobs = QueuedJobs::default();
    let thread_name = || std::thread::current().name().unwrap().to_owned();
    let (gate, work) = hang();
    let _before_move = world.dir_io.queue(A, &queued_jobs, work);
    let after_move = world.dir_io.queue(B, &queued_jobs, thread_name);

    drop(gate);
    assert_eq!(world.runtime.block_on(after_move).unwrap(), "log-dir-0");

    let later = world.dir_io.queue(B, &queued_jobs, thread_name);
    assert_eq!(world.runtime.block_on(later).unwrap(), "log-dir-1");
}

#[test]
fn dropping_the_future_cancels_the_job() {
    let world = TestDirs::new(2);
    let (gate, work) = hang();
    let hung = world.dir_io.queue(B, &QueuedJobs::default(), work);

    let payload = Arc::new(());
    let held = payload.clone();
    let queued_jobs = QueuedJobs::default();
    let queued = world.dir_io.queue(B, &queued_jobs, move || drop(held));
    assert_eq!(Arc::strong_count(&payload), 2);

    drop(queued);
    assert_eq!(Arc::strong_count(&payload), 1);
    assert!(queued_jobs.is_empty());

    drop(gate);
    assert_eq!(world.runtime.block_on(hung), Some(()));
}

#[test]
fn a_panic_affects_only_its_own_job() {
    let world = TestDirs::new(2);
    let queued_jobs = QueuedJobs::default();

    let broken = world.dir_io.queue(A, &queued_jobs, || panic!("on purpose"));
    assert_eq!(world.runtime.block_on(broken), None::<()>);

    let next = world.dir_io.queue(A, &queued_jobs, || 7);
    assert_eq!(world.runtime.block_on(next), Some(7));
    assert!(queued_jobs.is_empty());
}

#[test]
fn lookups_are_limited_in_each_directory() {
    let world = TestDirs::new(3);
    let (started, starts) = mpsc::channel();
    let mut gates = Vec::new();
    let mut lookups = Vec::new();
    for _ in 0..3 * LOOKUPS_MAX {
        let (gate, work) = hang();
        let dir_io = world.dir_io.clone();
        let started = started.clone();
        let report_and_hang = move || {
            started.send(()).unwrap();
            work();
        };
        let lookup = async move { dir_io.cold_read(B, report_and_hang).await };
        gates.push(gate);
        lookups.push(world.runtime.spawn(lookup));
    }
    for _ in 0..LOOKUPS_MAX {
        starts.recv_timeout(TIMEOUT).unwrap();
    }

    // The other directory still serves lookups.
    let dir_io = world.dir_io.clone();
    let other_lookup = async move { dir_io.cold_read(A, || {}).await };
    world.wait(world.runtime.spawn(other_lookup));

    assert_eq!(world.dir_io.queues[1].lookups.available_permits(), 0);
    assert!(
        starts.try_recv().is_err(),
        "more than {LOOKUPS_MAX} lookups run"
    );

    drop(gates);
    for lookup in lookups {
        world.wait(lookup);
    }
}
