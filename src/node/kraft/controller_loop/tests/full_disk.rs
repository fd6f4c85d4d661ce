//! Tests of a controller whose disk is full.

use std::io;

use ottla_storage::disk::{DiskOp, Faults, RESERVE_BYTES, RESERVE_FILE};

use super::*;

#[derive(Clone, Copy, Default)]
enum Space {
    #[default]
    Free,
    /// Writes succeed only after a part of the reserve was released.
    OnlyReserve,
    Exhausted,
    /// Writes succeed, but fsync fails for lack of space, as on thinly provisioned devices.
    Overcommitted,
}

#[derive(Default)]
struct FullDisk {
    reserve: PathBuf,
    space: Mutex<Space>,
    failures: AtomicUsize,
}

impl Faults for FullDisk {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let fails = match (*self.space.lock(), op) {
            (Space::OnlyReserve, DiskOp::Write) => {
                path == self.reserve || self.reserve.metadata()?.len() == RESERVE_BYTES
            }
            (Space::Exhausted, DiskOp::Write) | (Space::Overcommitted, DiskOp::Sync) => true,
            _ => false,
        };

        if fails {
            self.failures.fetch_add(1, Ordering::SeqCst);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// Starts a node and waits until it has created its reserve.
async fn start(dir: &Path) -> (Node, Arc<FullDisk>, Arc<ClockSetBy>) {
    formatted(dir, true);
    let disk = Arc::new(FullDisk {
        reserve: dir.join(RESERVE_FILE),
        ..FullDisk::default()
    });
    let clock = Arc::new(ClockSetBy::default());
    let node = Node::start_on(dir, &[], clock.clone(), |path| {
        Disk::with_faults(path, disk.clone())
    })
    .await;

    advance(&node, &clock).await;
    assert_eq!(disk.reserve.metadata().unwrap().len(), RESERVE_BYTES);
    (node, disk, clock)
}

/// Advances the clock by a second, and waits until the controller has run its periodic tasks.
async fn advance(node: &Node, clock: &ClockSetBy) {
    clock.0.fetch_add(1_000, Ordering::SeqCst);
    for _ in 0..2 {
        node.handle
            .write(|_, _, _| Outcome::nothing(()))
            .await
            .unwrap();
    }
}

fn spawn_create(node: &Node) -> tokio::task::JoinHandle<Result<(), ErrorCode>> {
    let handle = node.handle.clone();
    let topic = CreateTopic {
        name: "t".into(),
        partitions: 1,
        replication_factor: 1,
        ..CreateTopic::default()
    };
    tokio::spawn(async move {
        let made = handle
            .write(move |c, image, _| c.create_topics(image, &[topic], false, &mut unlimited));
        made.await.map(drop)
    })
}

/// Waits until the controller has used up its reserve and has failed again.
async fn until_blocked(disk: &FullDisk) {
    test_dirs::until("empty reserve", || {
        disk.reserve.metadata().unwrap().len() == 0
    })
    .await;

    let before = disk.failures.load(Ordering::SeqCst);
    test_dirs::until("retry", || {
        disk.failures.load(Ordering::SeqCst) > before + 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_use_the_reserve_and_no_op_records_do_not() {
    let dir = tempfile::tempdir().unwrap();
    let (node, disk, clock) = start(dir.path()).await;

    *disk.space.lock() = Space::OnlyReserve;
    node.create("t", 1).await;
    let end = node.handle.quorum().log_end_offset;
    advance(&node, &clock).await;
    assert_eq!(node.handle.quorum().log_end_offset, end);

    *disk.space.lock() = Space::Free;
    advance(&node, &clock).await;
    assert_eq!(disk.reserve.metadata().unwrap().len(), RESERVE_BYTES);
    advance(&node, &clock).await;
    assert!(node.handle.quorum().log_end_offset > end);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_wait_for_space_once_the_reserve_is_used_up() {
    let dir = tempfile::tempdir().unwrap();
    let (node, disk, _) = start(dir.path()).await;

    *disk.space.lock() = Space::Exhausted;
    let created = spawn_create(&node);
    until_blocked(&disk).await;
    assert!(!created.is_finished() && node.image().topics.by_name("t").is_none());

    *disk.space.lock() = Space::Free;
    assert_eq!(created.await.unwrap(), Ok(()));
    node.stop().await;

    let node = Node::start(dir.path(), &[]).await;
    assert!(node.image().topics.by_name("t").is_some());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_waits_for_space_can_be_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let (node, disk, _) = start(dir.path()).await;
    *disk.space.lock() = Space::Exhausted;
    let created = spawn_create(&node);
    until_blocked(&disk).await;

    node.handle.stop().await;
    assert_eq!(created.await.unwrap(), Err(ErrorCode::NotController));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_that_fails_for_lack_of_space_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let (node, disk, _) = start(dir.path()).await;

    *disk.space.lock() = Space::Overcommitted;
    assert_eq!(
        spawn_create(&node).await.unwrap(),
        Err(ErrorCode::NotController)
    );
    node.handle.stopped().await;
    assert_eq!(disk.failures.load(Ordering::SeqCst), 1);
}
