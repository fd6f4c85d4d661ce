//! Runs the applications of the demo. Each instance is an ordinary client that logs in with the
//! user of its application.
//!
//! The demo simulates a shop. A *source* application writes generated records. Before it starts, it
//! writes a *history* of back-dated records, so that the topics are not empty. A *processor* reads
//! a topic and may write results.
//!
//! If a processor fails on a record, it copies the record to its dead letter topic. Without such a
//! topic it is *stuck*: it retries the record forever. The user can then press Enter to stop the
//! consumer, and skip the record by changing the offset of the group.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ottla_client::producer::{Record, TopicWriter};
use ottla_client::time::now_ms;
use ottla_client::{
    Client, ClientSettings, ConsumedRecord, ConsumerEvent, ConsumerSettings, GroupConsumer,
    Producer, ProducerSettings, Subscription,
};
use ottla_config::ClientConfig;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::cluster::Login;
use super::shop::{APPLICATIONS, REFUSED};

/// Period that the back-dated records cover.
const HISTORY_MS: i64 = 15 * 60_000;
const RESTART_DELAY: Duration = Duration::from_secs(10);
/// Interval at which a stuck consumer tries its record again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Interval at which a transactional application commits.
const TRANSACTION_DURATION: Duration = Duration::from_secs(2);

/// Settings of all applications. Producers and fetches wait up to a second for more records, which
/// saves CPU time.
const DEFAULTS: &[(&str, &str)] = &[
    ("security.protocol", "SASL_PLAINTEXT"),
    ("sasl.mechanism", "PLAIN"),
    ("linger.ms", "1000"),
    ("batch.size", "16384"),
    ("fetch.min.bytes", "16384"),
    ("fetch.max.wait.ms", "1000"),
    ("max.partition.fetch.bytes", "32768"),
    ("auto.offset.reset", "earliest"),
    ("auto.commit.interval.ms", "2000"),
    ("isolation.level", "read_committed"),
];

/// Description of an application of the shop.
pub struct Application {
    /// Name of its user, its group and its transactional id. The client ids also have the number of
    /// the instance.
    pub name: &'static str,
    pub instances: usize,
    pub settings: &'static [(&'static str, &'static str)],
    pub role: Role,
}

pub enum Role {
    Source(Source),
    Processor(Processor),
}

/// An application that only writes.
pub struct Source {
    pub topic: &'static str,
    /// Average rate.
    pub per_second: f64,
    /// Creates the record with this sequence number.
    pub create: fn(u32) -> Event,
}

/// An application that reads a topic in a consumer group.
pub struct Processor {
    pub input: &'static str,
    pub output: Option<&'static str>,
    /// Topic for records that fail. Without it, the application retries them forever.
    pub dead_letters: Option<&'static str>,
    /// Time that each record takes.
    pub delay: Duration,
    /// Returns the record for `output`.
    pub process: fn(&[u8]) -> Result<Option<Event>>,
}

/// Key and value of a record.
pub struct Event {
    pub key: String,
    pub value: String,
}

/// One of the clients that run a demo application.
pub struct Instance {
    application: &'static Application,
    bootstrap: String,
    config: ClientConfig,
    /// Sequence number of the next record of a source.
    sequence: u32,
}

/// Returns the instances of all applications.
pub fn instances(login: &Login) -> Vec<Instance> {
    let mut instances = Vec::new();
    for application in APPLICATIONS {
        for number in 1..=application.instances {
            let mut config = ClientConfig::default();
            for (key, value) in DEFAULTS.iter().chain(application.settings) {
                config.set(key, value);
            }
            config.set("sasl.username", application.name);
            config.set("sasl.password", &login.password);
            config.set("client.id", &format!("{}-{number}", application.name));

            instances.push(Instance {
                application,
                bootstrap: login.bootstrap.clone(),
                config,
                sequence: 0,
            });
        }
    }

    instances
}

impl Instance {
    /// Writes the back-dated records of a source, at its usual rate.
    pub async fn write_history(&mut self) -> Result<()> {
        // `REFUSED` names the application that deliberately lacks the permission to write.
        let source = match &self.application.role {
            Role::Source(source) if self.application.name != REFUSED => source,
            _ => return Ok(()),
        };

        let client = self.connect().await?;
        let producer = self.producer(client).await?;
        let topic = producer.topic(source.topic).await?;

        let mut time_ms = now_ms() - HISTORY_MS;
        while time_ms < now_ms() {
            let pause = self.send_next(source, &topic, time_ms).await;
            time_ms += pause.as_millis() as i64;
        }

        producer.flush().await;
        Ok(())
    }

    /// Runs the application, and restarts it after errors. Changes in the console, such as a
    /// deleted ACL, can cause them. `enter_key` stops a stuck consumer, and starts it again.
    pub async fn run(mut self, enter_key: Arc<Notify>) -> Infallible {
        loop {
            let result = match &self.application.role {
                Role::Source(source) => self.produce(source).await,
                Role::Processor(processor) => self.consume(processor, &enter_key).await,
            };

            if let Err(error) = result {
                let application = self.application.name;
                let error = format!("{error:#}");
                warn!(application, error, "application failed; restarting it");
                sleep(RESTART_DELAY).await;
            }
        }
    }

    /// Writes the records of a source. Returns only after an error.
    async fn produce(&mut self, source: &Source) -> Result<()> {
        let client = self.connect().await?;
        let producer = self.producer(client).await?;
        let topic = producer.topic(source.topic).await?;

        loop {
            let pause = self.send_next(source, &topic, now_ms()).await;
            sleep(pause).await;
        }
    }

    /// Sends the next record of a source. Returns the time until the following one.
    async fn send_next(
        &mut self,
        source: &Source,
        topic: &TopicWriter<()>,
        time_ms: i64,
    ) -> Duration {
        let event = (source.create)(self.sequence);
        self.send(topic, &event, time_ms, None).await;
        self.sequence = self.sequence.wrapping_add(1);

        // The pause is uniformly distributed between 0 and twice its average.
        let per_second = source.per_second * demand(time_ms);
        Duration::from_secs_f64(2.0 * fastrand::f64() / per_second)
    }

    /// Processes the records of the input topic. Returns `Ok` if the consumer was stopped and must
    /// start again.
    async fn consume(&self, processor: &Processor, enter_key: &Notify) -> Result<()> {
        let client = self.connect().await?;
        let mut consumer = self.consumer(client.clone(), processor.input)?;
        let outputs = self.outputs(&client, processor).await?;
        let transactional_producer = match self.config.get("transactional.id") {
            Some(_) => outputs.producer.as_ref(),
            None => None,
        };

        loop {
            if let Some(producer) = transactional_producer {
                producer.begin()?;
            }

            match self
                .consume_round(processor, &outputs, &mut consumer, enter_key)
                .await?
            {
                RoundEnd::Deadline => {}
                RoundEnd::EnterPressed => return self.stop(&client, consumer, enter_key).await,
            }

            if let Some(producer) = transactional_producer {
                producer.commit().await?;
            }
        }
    }

    /// Processes records for the duration of one transaction. Without transactions, the deadline
    /// only starts the next round.
    async fn consume_round(
        &self,
        processor: &Processor,
        outputs: &Outputs,
        consumer: &mut GroupConsumer,
        enter_key: &Notify,
    ) -> Result<RoundEnd> {
        let deadline = Instant::now() + TRANSACTION_DURATION;
        while let Ok(event) = timeout_at(deadline, consumer.next()).await {
            let ConsumerEvent::Record(consumed) = event? else {
                continue;
            };

            let outcome = self.process(processor, outputs, &consumed).await;
            if outcome == Outcome::Stuck {
                // The consumer retries the record until the user presses Enter.
                consumer.seek(consumed.partition, consumed.record.offset);
                let is_pressed = wait_for_key(enter_key, RETRY_DELAY).await;
                if is_pressed {
                    return Ok(RoundEnd::EnterPressed);
                }
            }
        }
        Ok(RoundEnd::Deadline)
    }

    /// Leaves the group, because only the offsets of an empty group can be changed. Then waits
    /// until they have changed, or until the user presses Enter.
    async fn stop(
        &self,
        client: &Client,
        mut consumer: GroupConsumer,
        enter_key: &Notify,
    ) -> Result<()> {
        let group = self.application.name;
        // The position is that of the failing record. Any later change of the committed offsets
        // then comes from the user.
        consumer.commit(consumer.positions()).await?;
        let committed = client.group_offsets(group).await?;
        consumer.leave().await;

        info!(
            group,
            "stopped the consumer; skip its record now, or press Enter to start it again"
        );

        while client.group_offsets(group).await? == committed {
            let is_pressed = wait_for_key(enter_key, RETRY_DELAY).await;
            if is_pressed {
                break;
            }
        }

        info!(group, "starting the consumer");
        Ok(())
    }

    /// Processes a record, and writes the result or a dead letter.
    async fn process(
        &self,
        processor: &Processor,
        outputs: &Outputs,
        consumed: &ConsumedRecord,
    ) -> Outcome {
        let record = &consumed.record;
        if !processor.delay.is_zero() {
            sleep(processor.delay).await;
        }

        let value = record.value.as_deref().unwrap_or_default();
        let result = match (processor.process)(value) {
            Ok(result) => result,
            Err(error) => {
                let Some(topic) = &outputs.dead_letters else {
                    return Outcome::Stuck;
                };
                self.send_dead_letter(topic, consumed, &format!("{error:#}"))
                    .await;
                return Outcome::Done;
            }
        };

        if let Some(event) = result
            && let Some(topic) = &outputs.results
        {
            let trace_header = record.headers.slices().find(|(key, _)| *key == b"trace-id");
            let trace_id = trace_header.and_then(|(_, id)| id);

            // Like Kafka Streams, keep the timestamp of the input. Back-dated records
            // thereby fill the whole pipeline.
            self.send(topic, &event, record.timestamp, trace_id).await;
        }
        Outcome::Done
    }

    /// Sends an event. Without a `trace_id`, the record starts a new trace.
    async fn send(
        &self,
        topic: &TopicWriter<()>,
        event: &Event,
        time_ms: i64,
        trace_id: Option<&[u8]>,
    ) {
        let new_id = format!("{:016x}", fastrand::u64(..));
        let record = Record {
            partition: None,
            timestamp: Some(time_ms),
            key: Some(event.key.as_bytes()),
            value: Some(event.value.as_bytes()),
            headers: &[
                (b"source", Some(self.application.name.as_bytes())),
                (b"trace-id", trace_id.or(Some(new_id.as_bytes()))),
            ],
        };
        topic.send(record, ()).await;
    }

    /// Copies a record, and adds the headers of the `DeadLetterPublishingRecoverer` of Spring for
    /// Apache Kafka.
    async fn send_dead_letter(
        &self,
        topic: &TopicWriter<()>,
        consumed: &ConsumedRecord,
        reason: &str,
    ) {
        let ConsumedRecord {
            partition, record, ..
        } = consumed;

        let added: [(&str, &[u8]); 6] = [
            ("kafka_dlt-exception-message", reason.as_bytes()),
            ("kafka_dlt-original-topic", partition.topic.as_bytes()),
            (
                "kafka_dlt-original-partition",
                &partition.partition.to_be_bytes(),
            ),
            ("kafka_dlt-original-offset", &record.offset.to_be_bytes()),
            (
                "kafka_dlt-original-timestamp",
                &record.timestamp.to_be_bytes(),
            ),
            (
                "kafka_dlt-original-consumer-group",
                self.application.name.as_bytes(),
            ),
        ];
        let added = added.map(|(key, value)| (key.as_bytes(), Some(value)));
        let headers: Vec<_> = record.headers.slices().chain(added).collect();

        let copy = Record {
            partition: None,
            timestamp: Some(record.timestamp),
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        topic.send(copy, ()).await;
    }

    async fn connect(&self) -> Result<Arc<Client>> {
        let settings = ClientSettings::new(&self.bootstrap, &self.config)?;
        Ok(Arc::new(Client::connect(settings).await?))
    }

    /// Returns a consumer of `topic` in the group of the application.
    fn consumer(&self, client: Arc<Client>, topic: &str) -> Result<GroupConsumer> {
        let settings = ConsumerSettings::new(&self.config)?;
        let group = Some(self.application.name);
        let subscription = Subscription::Topics {
            names: vec![topic.to_owned()],
            create: false,
        };
        Ok(GroupConsumer::new(
            client,
            settings,
            &self.config,
            group,
            subscription,
        )?)
    }

    /// Opens a producer that ignores failed records. The console shows the errors.
    async fn producer(&self, client: Arc<Client>) -> Result<Producer<()>> {
        let settings = ProducerSettings::new(&self.config)?;
        Ok(Producer::open(client, settings, |_| {}).await?)
    }

    async fn outputs(&self, client: &Arc<Client>, processor: &Processor) -> Result<Outputs> {
        let Some(output) = processor.output else {
            return Ok(Outputs::default());
        };

        let producer = self.producer(client.clone()).await?;
        let results = producer.topic(output).await?;
        let dead_letters = match processor.dead_letters {
            Some(topic) => Some(producer.topic(topic).await?),
            None => None,
        };

        Ok(Outputs {
            producer: Some(producer),
            results: Some(results),
            dead_letters,
        })
    }
}

/// The producer and the topics of a processor. All are `None` if it writes nothing.
#[derive(Default)]
struct Outputs {
    producer: Option<Producer<()>>,
    results: Option<TopicWriter<()>>,
    dead_letters: Option<TopicWriter<()>>,
}

/// Result of processing one record.
#[derive(PartialEq, Eq)]
enum Outcome {
    Done,
    /// The record has failed and there is no dead letter topic, so it must be retried.
    Stuck,
}

/// Why a round of consuming has ended.
enum RoundEnd {
    Deadline,
    /// The user has stopped a stuck consumer.
    EnterPressed,
}

/// Waits for a key press for at most `duration`, and returns whether there was one.
async fn wait_for_key(key: &Notify, duration: Duration) -> bool {
    timeout(duration, key.notified()).await.is_ok()
}

/// Returns a factor between 0.55 and 1.45 for all rates: the sum of two waves with periods of about
/// 7 and 1.5 minutes.
fn demand(time_ms: i64) -> f64 {
    let seconds = time_ms as f64 / 1000.0;
    1.0 + 0.3 * (seconds / 67.0).sin() + 0.15 * (seconds / 15.0).sin()
}
