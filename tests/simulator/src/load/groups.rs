//! Groups of each protocol, whose members come and go. Each group must receive all records of a
//! topic.
//!
//! A [`Stream`] writes numbered records to the topic. Meanwhile, each member consumes for a random
//! time, leaves or crashes, and is replaced by a new one. When the writes have ended, the members
//! continue until their group has received each record that the replicas of the topic contain.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::consumer::share::{Acknowledgement, ShareConsumer};
use ottla_client::{ConsumedRecord, ConsumerEvent, ConsumerSettings, GroupConsumer, Subscription};
use tokio::time::{Instant, timeout_at};

use super::stream::Position;
use super::{Stream, decode, run_sessions};
use crate::checks::limits::MayTake;
use crate::checks::must;
use crate::cluster::{Cluster, any, client_config, connect, one_in};
use crate::report::fail;

const TOPIC: &str = "events";
const SHARE_GROUP: &str = "share";
/// Number of concurrent members of each group.
const MEMBERS: usize = 2;

/// A group, with the records that its members have received.
#[derive(Default)]
struct Group {
    name: &'static str,
    /// Each member chooses one. With two protocols, the group is converted back and forth.
    protocols: &'static [&'static str],
    /// The number in each received record, or `None` if the value is not a number.
    received: RefCell<BTreeMap<Position, Option<u64>>>,
    /// The records of a share group whose acceptance the broker has confirmed.
    confirmed: RefCell<BTreeSet<Position>>,
}

/// Runs the groups until the load has ended and each of them has received all records.
pub async fn run(
    cluster: &'static Cluster,
    has_consumer_groups: bool,
    has_share_groups: bool,
) -> Result<()> {
    let groups = create_groups(has_consumer_groups, has_share_groups).await?;
    let expires = false;
    let stream = Stream::start(cluster, TOPIC, expires).await;
    let is_done = Cell::new(false);

    // Each of these futures runs one member after the other, until the check below has succeeded.
    let group_of_each_member = groups.iter().flat_map(|group| [group; MEMBERS]);
    let members = group_of_each_member.map(|group| {
        run_sessions(
            group.name,
            || !is_done.get(),
            async || group.run_member().await,
        )
    });

    // The check of the stream waits for the end of the writes, and returns all records.
    let check = async {
        let records = stream.check().await.unwrap_or_else(|finding| fail(finding));
        must("deliver all records", async || {
            groups
                .iter()
                .try_for_each(|group| group.check(&records))
                .context(MayTake::GROUP)
        })
        .await;
        is_done.set(true);
    };

    tokio::join!(join_all(members), check);
    Ok(())
}

/// Returns a group with a random choice of protocols, and a share group if the cluster has them.
async fn create_groups(has_consumer_groups: bool, has_share_groups: bool) -> Result<Vec<Group>> {
    let protocol_choices: &[&[&str]] = if has_consumer_groups {
        &[&["classic"], &["consumer"], &["classic", "consumer"]]
    } else {
        &[&["classic"]]
    };
    let mut groups = vec![Group {
        name: "group",
        protocols: any(protocol_choices)?,
        ..Group::default()
    }];

    if has_share_groups {
        configure_share_group().await?;
        groups.push(Group {
            name: SHARE_GROUP,
            ..Group::default()
        });
    }
    Ok(groups)
}

async fn configure_share_group() -> Result<()> {
    let group = ConfigResource::new(ResourceKind::Group, SHARE_GROUP);
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("share.delivery.count.limit", "25"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));

    let client = connect().await?;
    let validate_only = false;
    Ok(client
        .alter_configs(&group, &settings, validate_only)
        .await?)
}

impl Group {
    /// Runs a new member for a random time.
    async fn run_member(&self) -> Result<()> {
        let end = Instant::now() + Duration::from_secs(any([5, 20, 40])?);
        if self.name == SHARE_GROUP {
            self.consume_shared(end).await
        } else {
            self.consume(end).await
        }
    }

    /// Records the delivery of a record. A repeated delivery must have the same value.
    fn receive(&self, record: &ConsumedRecord) -> Position {
        let position = (record.partition.partition, record.record.offset);
        let value = decode(record.record.value.as_ref());

        let earlier = self.received.borrow_mut().insert(position, value);
        if earlier.is_some_and(|earlier| earlier != value) {
            fail(format!(
                "{} has received two values at {position:?} of {TOPIC}",
                self.name
            ));
        }
        position
    }

    /// Checks that the group has received each of these records.
    fn check(&self, records: &BTreeMap<Position, Option<u64>>) -> Result<()> {
        let received = self.received.borrow();
        let missing = records
            .iter()
            .find(|(position, value)| received.get(position) != Some(value));
        ensure!(
            missing.is_none(),
            "{} {:?} has not received {missing:?} of {TOPIC}",
            self.name,
            self.protocols
        );
        Ok(())
    }

    /// Runs a member of a classic or consumer group until `end`.
    async fn consume(&self, end: Instant) -> Result<()> {
        let config = client_config(&[
            ("group.protocol", any(self.protocols)?),
            ("session.timeout.ms", "10000"),
            ("max.poll.interval.ms", "30000"),
            ("fetch.max.wait.ms", "3000"),
        ])?;
        let subscription = Subscription::Topics {
            names: vec![TOPIC.to_owned()],
            create: false,
        };

        let client = connect().await?;
        let settings = ConsumerSettings::new(&config)?;
        let mut consumer =
            GroupConsumer::new(client, settings, &config, Some(self.name), subscription)?;

        while let Ok(event) = timeout_at(end, consumer.next()).await {
            if let ConsumerEvent::Record(record) = event? {
                self.receive(&record);
            }
        }

        // Some members crash, and so do not leave the group.
        let crashes = one_in(4);
        if !crashes {
            consumer.close().await?;
        }
        Ok(())
    }

    /// Runs a member of a share group until `end`.
    ///
    /// A successful `close` confirms the records that the member has accepted. A member that starts
    /// later must not receive them again. Two concurrent members may both accept a record without
    /// an error, because the broker ignores acknowledgements below the start offset, as Apache
    /// Kafka does. A member is therefore compared only with those that had closed before it
    /// started.
    async fn consume_shared(&self, end: Instant) -> Result<()> {
        let confirmed_before_start = self.confirmed.borrow().clone();
        let client = connect().await?;
        let mut consumer = ShareConsumer::new(client, self.name, TOPIC);

        let mut accepted = Vec::new();
        while Instant::now() < end {
            let Some(shared) = consumer.poll(Duration::from_secs(3)).await? else {
                continue;
            };

            // Only first deliveries are released, so that releases do not use up the delivery limit
            // of a record.
            if shared.delivery_count == 1 && one_in(10) {
                consumer.acknowledge(&shared, Acknowledgement::Release);
            } else {
                let position = self.receive(&shared.record);
                accepted.push(position);
                consumer.acknowledge(&shared, Acknowledgement::Accept);
            }
        }

        // Some members crash, so their acceptances are never confirmed.
        let crashes = one_in(4);
        if crashes {
            bail!("the member has crashed");
        }
        consumer.close().await?;
        self.confirmed.borrow_mut().extend(&accepted);

        let repeated = accepted
            .iter()
            .find(|position| confirmed_before_start.contains(*position));
        if let Some(position) = repeated {
            fail(format!(
                "the share group has accepted {position:?} of {TOPIC} twice"
            ));
        }
        Ok(())
    }
}
