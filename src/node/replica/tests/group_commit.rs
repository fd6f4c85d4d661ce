//! Tests of durable appends, on disks whose syncs the test controls.

use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::ErrorCode;
use ottla_metadata::records::PartitionChangeRecord;
use ottla_storage::disk::{Disk, DiskOp, Faults};
use ottla_storage::{AppendInfo, AppendOrigin};
use parking_lot::{Condvar, Mutex};
use tokio::time::timeout;

use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, appended, batch, partition};
use crate::{Acks, Partition};

const SOON: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Lets log syncs through one by one.
#[derive(Default)]
struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    arrived: usize,
    allowed: usize,
    is_broken: bool,
}

/// Applies the gate to the first log directory only.
struct FirstDir(Arc<Gate>);

impl Faults for FirstDir {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let is_log = path.extension().is_some_and(|extension| extension == "log");
        let is_first = path.components().any(|part| part.as_os_str() == "dir0");
        if op == DiskOp::Sync && is_log && is_first {
            self.0.pass()
        } else {
            Ok(())
        }
    }
}

impl Gate {
    fn pass(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        state.arrived += 1;
        let number = state.arrived;
        self.changed.notify_all();

        self.changed
            .wait_while(&mut state, |state| state.allowed < number);
        if state.is_broken {
            Err(io::ErrorKind::Other.into())
        } else {
            Ok(())
        }
    }

    fn allow(&self, syncs: usize) {
        self.state.lock().allowed += syncs;
        self.changed.notify_all();
    }

    fn arrived(&self) -> usize {
        self.state.lock().arrived
    }

    async fn wait_for(&self, syncs: usize) {
        let arrive = async {
            while self.arrived() < syncs {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, arrive).await.expect("no sync was begun");
    }
}

/// Opens the gate when the test ends, because blocked syncs would keep the test from ending.
struct Opened(Arc<Gate>);

impl Deref for Opened {
    type Target = Gate;

    fn deref(&self) -> &Gate {
        &self.0
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.0.allow(1_000_000);
    }
}

/// Creates a node with two log directories. It leads `in_first` partitions of topic `t` in the
/// first directory, whose syncs wait for the gate, and one partition in the second.
fn node(in_first: usize) -> (TestNode, Opened) {
    let gate = Arc::new(Gate::default());
    // Let all syncs through while the topic is created.
    gate.allow(1_000_000);
    let mut node = TestNode::on(2, |path| {
        Disk::with_faults(path, Arc::new(FirstDir(gate.clone())))
    });

    let placed = |dir| {
        let mut placed = partition(&[NODE_ID], &[NODE_ID]);
        placed.directories = vec![dir];
        placed
    };
    let first = node.dirs[0];
    let second = node.dirs[1];
    let mut partitions = vec![placed(first); in_first];
    partitions.push(placed(second));
    node.create_topic("t", TOPIC_ID, partitions);
    node.set_config("t", "flush.messages", "1");

    *gate.state.lock() = State::default();
    (node, Opened(gate))
}

fn append(partition: &Partition) -> AppendInfo {
    let info = partition
        .append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    assert!(info.flush_due);
    info
}

#[tokio::test]
async fn a_sync_that_lacked_resources_is_repeated() {
    struct Exhausted(Mutex<bool>);
    impl Faults for Exhausted {
        fn before(&self, op: DiskOp, _: &Path) -> io::Result<()> {
            if op == DiskOp::Create && *self.0.lock() {
                Err(io::ErrorKind::StorageFull.into())
            } else {
                Ok(())
            }
        }
    }

    let disk = Arc::new(Exhausted(Mutex::new(false)));
    let mut node = TestNode::on(1, |path| Disk::with_faults(path, disk.clone()));
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID], &[NODE_ID])]);
    node.set_config("t", "flush.messages", "1");
    let led = node.partition(0);

    let info = append(&led);
    *disk.0.lock() = true;
    led.sync_if_required(&info).await.unwrap_err();
    assert!(led.is_unwritable());

    *disk.0.lock() = false;
    node.manager.check_unwritable();
    assert_eq!(led.log().high_watermark(), 1);
}

#[tokio::test]
async fn appends_during_a_sync_share_the_next_one() {
    let (node, gate) = &node(1);
    let led = node.partition(0);

    let mut first = Box::pin(led.sync_if_required(&append(&led)));
    gate.wait_for(1).await;
    let others: Vec<_> = (0..10)
        .map(|_| led.sync_if_required(&append(&led)))
        .collect();
    assert!(
        timeout(SOON, &mut first).await.is_err(),
        "acknowledged before the sync has returned"
    );

    gate.allow(1);
    first.await.unwrap();

    gate.wait_for(2).await;
    gate.allow(1);
    for other in others {
        other.await.unwrap();
    }

    assert_eq!(gate.arrived(), 2);
    assert_eq!(led.log().high_watermark(), 11);
}

#[tokio::test]
async fn records_are_not_visible_before_they_are_durable() {
    let (mut node, gate) = node(1);
    let led = node.partition(0);

    let first = led.sync_if_required(&append(&led));
    gate.wait_for(1).await;
    let second = led.sync_if_required(&append(&led));

    // A metadata update must not make unsynced records visible.
    node.change(PartitionChangeRecord {
        isr: Some(vec![NODE_ID]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(
        (led.log().log_end_offset(), led.log().high_watermark()),
        (2, 0)
    );
    assert_eq!(led.is_committed(&appended(&led, 0)), Ok(false));

    gate.allow(1);
    first.await.unwrap();
    // When this append is made, the first append is synced and the second is not.
    let third = led.sync_if_required(&append(&led));
    assert_eq!(
        (led.log().log_end_offset(), led.log().high_watermark()),
        (3, 1)
    );

    gate.allow(2);
    second.await.unwrap();
    third.await.unwrap();
    assert_eq!(led.log().high_watermark(), 3);
}

#[tokio::test]
async fn a_sync_that_fails_acknowledges_nothing_and_closes_the_directory() {
    let (node, gate) = &node(1);
    let led = node.partition(0);

    let first = led.sync_if_required(&append(&led));
    gate.wait_for(1).await;
    let second = led.sync_if_required(&append(&led));

    gate.state.lock().is_broken = true;
    gate.allow(1);
    assert_eq!(
        first.await.unwrap_err().code(),
        ErrorCode::KafkaStorageError
    );
    assert_eq!(
        second.await.unwrap_err().code(),
        ErrorCode::KafkaStorageError
    );
    assert!(led.log().is_offline());
    assert_eq!((gate.arrived(), led.log().high_watermark()), (1, 0));

    let refused = led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0);
    assert_eq!(refused.unwrap_err().code(), ErrorCode::KafkaStorageError);

    let elsewhere = node.partition(1);
    elsewhere
        .sync_if_required(&append(&elsewhere))
        .await
        .unwrap();
}

/// Uses more partitions than a log directory has sync threads.
#[tokio::test]
async fn a_disk_that_has_stopped_holds_up_no_other() {
    let (node, gate) = &node(40);

    let leaders: Vec<_> = (0..40).map(|index| node.partition(index)).collect();
    let held: Vec<_> = leaders
        .iter()
        .map(|led| led.sync_if_required(&append(led)))
        .collect();
    gate.wait_for(1).await;

    let elsewhere = node.partition(40);
    for _ in 0..10 {
        let settled = timeout(TIMEOUT, elsewhere.sync_if_required(&append(&elsewhere))).await;
        settled
            .expect("held up by another directory's disk")
            .unwrap();
    }

    gate.allow(40);
    for settling in held {
        settling.await.unwrap();
    }
    assert_eq!(gate.arrived(), 40);
}

#[tokio::test]
async fn new_leaders_sync_their_log() {
    let (mut node, gate) = node(1);
    gate.allow(1_000_000);
    node.set_config("t", "flush.messages", "1000");
    let led = node.partition(0);

    led.append_blocking(batch(3), AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    assert_eq!(
        (led.log().recovery_point(), led.log().high_watermark()),
        (0, 3)
    );

    node.set_config("t", "flush.messages", "1");
    node.change(PartitionChangeRecord {
        leader: NODE_ID,
        ..PartitionChangeRecord::default()
    });
    assert_eq!((gate.arrived(), led.log().recovery_point()), (1, 3));
}
