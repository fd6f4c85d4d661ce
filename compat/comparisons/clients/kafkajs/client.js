// Runs the steps of ../README.md with KafkaJS. Arguments: BOOTSTRAP PREFIX scenario|before|after.
//
// The last argument selects a list of steps. `before` and `after` run before and after a restart of
// the broker. Each step prints `ok NAME` or `FAIL NAME REASON`. PREFIX starts the name of each
// topic and group.
//
// KafkaJS has built-in support for gzip, and hooks for other codecs. For snappy there is a package
// in JavaScript; for lz4 and zstd there are only bindings that require a native build, so these two
// are not tested.

const assert = require("node:assert");
const {
  Kafka,
  CompressionTypes,
  CompressionCodecs,
  ConfigResourceTypes,
  logLevel,
} = require("kafkajs");
const SnappyCodec = require("kafkajs-snappy");

CompressionCodecs[CompressionTypes.Snappy] = SnappyCodec;

const CODECS = {
  none: CompressionTypes.None,
  gzip: CompressionTypes.GZIP,
  snappy: CompressionTypes.Snappy,
};
/** The size of each topic that `fillAndVerifyTopic` creates. */
const PARTITION_COUNT = 2;
const RECORD_COUNT = 200;
/** Number of records that a group consumes before its consumer, or the broker, is restarted. */
const CONSUMED_BEFORE_RESUME = 80;
const CONSUMED_BEFORE_RESTART = 120;
const WAIT_MS = 90_000;
const FIRST_TIMESTAMP_MS = Date.now() - 3_600_000;

const [bootstrap, prefix, part] = process.argv.slice(2);
const kafka = new Kafka({
  clientId: "compat-kafkajs",
  brokers: [bootstrap],
  logLevel: logLevel.ERROR,
  retry: { retries: 8 },
});
const admin = kafka.admin();

/** The values that the step `group` has consumed. The step `resume` must get all the others. */
let valuesBeforeResume = [];

const CODEC_STEPS = Object.keys(CODECS).map((codec) => ({
  name: `codec-${codec}`,
  run: () => fillAndVerifyTopic(`${prefix}-${codec}`, codec),
}));
const STEPS_BY_PART = {
  scenario: [
    { name: "create", run: createTopicWithConfig },
    ...CODEC_STEPS,
    { name: "group", run: consumePartOfTopic },
    { name: "resume", run: resumeFromCommittedOffsets },
    { name: "rebalance", run: rebalanceTwoMembers },
    { name: "groups", run: describeEmptyGroup },
    { name: "timestamps", run: lookUpOffsets },
    { name: "delete", run: deleteTopic },
  ],
  before: [{ name: "before", run: consumeBeforeRestart }],
  after: [{ name: "after", run: consumeAfterRestart }],
};

async function main() {
  await admin.connect();

  let hasFailed = false;
  for (const { name, run } of STEPS_BY_PART[part]) {
    try {
      await run();
      console.log(`ok ${name}`);
    } catch (error) {
      hasFailed = true;
      console.error(error);
      const reason = String(error.message).replaceAll("\n", " ").slice(0, 400);
      console.log(`FAIL ${name} ${reason}`);
    }
  }

  await admin.disconnect();
  // A consumer that a failed step has left open would keep the process alive.
  process.exit(hasFailed ? 1 : 0);
}

async function createTopicWithConfig() {
  const topic = `${prefix}-create`;
  await createTopic(topic, 3, [{ name: "retention.ms", value: "86400000" }]);

  const { resources } = await admin.describeConfigs({
    includeSynonyms: true,
    resources: [{ type: ConfigResourceTypes.TOPIC, name: topic, configNames: ["retention.ms"] }],
  });
  assert.equal(resources[0].configEntries[0].configValue, "86400000");
}

async function consumePartOfTopic() {
  const topic = `${prefix}-group`;
  await fillAndVerifyTopic(topic, "none");
  valuesBeforeResume = await consumeAndCommit(topic, `${prefix}-g`, CONSUMED_BEFORE_RESUME);
}

/** A new member of the group of `consumePartOfTopic` gets exactly the remaining records. */
async function resumeFromCommittedOffsets() {
  const remainingCount = RECORD_COUNT - CONSUMED_BEFORE_RESUME;
  const remainingValues = await consumeAndCommit(`${prefix}-group`, `${prefix}-g`, remainingCount);

  const allValues = [...valuesBeforeResume, ...remainingValues];
  assertHasValuesOf(allValues, makeRecords(RECORD_COUNT, PARTITION_COUNT));
}

async function rebalanceTwoMembers() {
  const topic = `${prefix}-rebalance`;
  const groupId = `${prefix}-rg`;
  await createTopic(topic, 4);

  const first = await startCollectingMember(topic, groupId);
  await waitUntil(() => first.partitions.length === 4, "one member owns all 4 partitions");

  // A second member joins, and gets half of the partitions.
  const second = await startCollectingMember(topic, groupId);
  await waitUntil(
    () => first.partitions.length === 2 && second.partitions.length === 2,
    "2 partitions each",
  );
  assert.deepEqual([...first.partitions, ...second.partitions].sort(), [0, 1, 2, 3]);

  const group = await describeGroup(groupId);
  assert.equal(group.state, "Stable");
  assert.equal(group.members.length, 2);

  // The second member leaves, and the first one consumes all partitions again.
  await second.consumer.disconnect();
  await waitUntil(() => first.partitions.length === 4, "the one that stays takes over");

  const records = makeRecords(40, 4);
  await produce(topic, records, "none");
  await waitUntil(() => first.values.length >= records.length, "40 records after the take-over");
  assertHasValuesOf(first.values, records);

  await first.consumer.disconnect();
}

/** The group of `rebalanceTwoMembers` still exists after its members have left. */
async function describeEmptyGroup() {
  const groupId = `${prefix}-rg`;

  const { groups } = await admin.listGroups();
  const listing = groups.find((group) => group.groupId === groupId);
  assert.equal(listing?.protocolType, "consumer");

  const group = await describeGroup(groupId);
  assert.equal(group.state, "Empty");
  assert.equal(group.members.length, 0);
}

async function lookUpOffsets() {
  const topic = `${prefix}-times`;
  await fillAndVerifyTopic(topic, "none");

  // Partition 0 contains the records 0, 2, 4, ...: the first one at or after +41 ms is record 42,
  // at offset 21. Partition 1 has record 41 at offset 20.
  const lookups = [
    { afterMs: 41, offsetsByPartition: ["21", "20"] },
    { afterMs: 0, offsetsByPartition: ["0", "0"] },
    { afterMs: 199, offsetsByPartition: ["100", "99"] },
  ];
  for (const { afterMs, offsetsByPartition } of lookups) {
    const results = await admin.fetchTopicOffsetsByTimestamp(topic, FIRST_TIMESTAMP_MS + afterMs);
    results.sort((a, b) => a.partition - b.partition);
    const offsets = results.map((result) => result.offset);
    assert.deepEqual(offsets, offsetsByPartition);
  }

  for (const { low, high } of await admin.fetchTopicOffsets(topic)) {
    assert.deepEqual([low, high], ["0", "100"]);
  }
}

async function deleteTopic() {
  const topic = `${prefix}-create`;
  await admin.deleteTopics({ topics: [topic] });

  const isGone = async () => !(await admin.listTopics()).includes(topic);
  await waitUntil(isGone, "topic gone");
}

async function consumeBeforeRestart() {
  const topic = `${prefix}-restart`;
  await fillAndVerifyTopic(topic, "none");
  await consumeAndCommit(topic, `${prefix}-restart-g`, CONSUMED_BEFORE_RESTART);
}

/** The group of `consumeBeforeRestart` gets the remaining records and some new ones, each once. */
async function consumeAfterRestart() {
  const topic = `${prefix}-restart`;
  const newCount = 100;
  await produce(topic, makeRecords(newCount, PARTITION_COUNT, RECORD_COUNT), "none");

  const unreadCount = RECORD_COUNT - CONSUMED_BEFORE_RESTART + newCount;
  const values = await consumeAndCommit(topic, `${prefix}-restart-g`, unreadCount);
  const numbers = values.map(recordNumber).sort((a, b) => a - b);
  assert.equal(new Set(numbers).size, unreadCount);

  const newNumbers = numbers.filter((number) => number >= RECORD_COUNT);
  assert.deepEqual(newNumbers, consecutiveNumbers(RECORD_COUNT, newCount));
}

function consecutiveNumbers(first, count) {
  return Array.from({ length: count }, (_, index) => first + index);
}

/**
 * Returns numbered records, which go to the partitions in turn and are one millisecond apart. Their
 * sizes vary, and one key in ten is null.
 */
function makeRecords(count, partitionCount, firstNumber = 0) {
  return consecutiveNumbers(firstNumber, count).map((number) => ({
    partition: number % partitionCount,
    key: number % 10 === 9 ? null : Buffer.from(`key-${number}`),
    value: Buffer.from(`value-${number} ` + "compressible text, ".repeat(number % 20)),
    headers: { n: Buffer.from(String(number)), bytes: Buffer.from([0, 255, number & 255]) },
    timestamp: String(FIRST_TIMESTAMP_MS + number),
  }));
}

/** Returns the number in a value from `makeRecords`, which has the form `value-NUMBER TEXT`. */
function recordNumber(value) {
  const [label] = value.split(" ");
  const [, number] = label.split("-");
  return Number(number);
}

/** Checks that `values` are the values of `records`, in any order. */
function assertHasValuesOf(values, records) {
  const expected = records.map((record) => String(record.value));
  assert.deepEqual([...values].sort(), expected.sort());
}

async function createTopic(topic, numPartitions, configEntries = []) {
  const isCreated = await admin.createTopics({
    waitForLeaders: true,
    topics: [{ topic, numPartitions, replicationFactor: 1, configEntries }],
  });
  assert.equal(isCreated, true);

  const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
  assert.equal(topics[0].partitions.length, numPartitions);
}

async function describeGroup(groupId) {
  const { groups } = await admin.describeGroups([groupId]);
  return groups[0];
}

/** Sends the records with a new producer, and returns the result for each partition. */
async function produce(topic, messages, codec) {
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  const results = await producer.send({ topic, messages, acks: -1, compression: CODECS[codec] });
  await producer.disconnect();
  return results;
}

/** Creates a topic, produces records to it, and checks that a consumer gets the same records. */
async function fillAndVerifyTopic(topic, codec) {
  await createTopic(topic, PARTITION_COUNT);

  const records = makeRecords(RECORD_COUNT, PARTITION_COUNT);
  const results = await produce(topic, records, codec);
  const errorsAndOffsets = results.map((result) => [result.errorCode, result.baseOffset]);
  assert.deepEqual(errorsAndOffsets, Array(PARTITION_COUNT).fill([0, "0"]));

  const messagesByPartition = await readWholeTopic(topic);
  for (const [partition, messages] of messagesByPartition.entries()) {
    const sent = records.filter((record) => record.partition === partition);
    const expected = sent.map((record, index) => ({ ...record, offset: String(index) }));
    assert.deepEqual(messages.map(comparedFields), expected.map(comparedFields));
  }
}

function comparedFields({ offset, key, value, headers, timestamp }) {
  return { offset, key, value, headers, timestamp };
}

/** Consumes a topic of `fillAndVerifyTopic`, and returns the messages of each partition. */
async function readWholeTopic(topic) {
  const messagesByPartition = Array.from({ length: PARTITION_COUNT }, () => []);
  const { consumer } = await startMember(topic, `${topic}-read`, ({ partition, message }) => {
    messagesByPartition[partition].push(message);
  });

  const hasAll = () => messagesByPartition.flat().length >= RECORD_COUNT;
  await waitUntil(hasAll, `${RECORD_COUNT} records of ${topic}`);
  await consumer.disconnect();
  return messagesByPartition;
}

/**
 * Consumes exactly `count` records, commits their offsets, and leaves the group. Returns the values
 * of the records.
 */
async function consumeAndCommit(topic, groupId, count) {
  const values = [];
  const nextOffsets = new Map();
  const { consumer } = await startMember(topic, groupId, ({ partition, message }) => {
    if (values.length === count) return;
    values.push(String(message.value));
    nextOffsets.set(partition, String(BigInt(message.offset) + 1n));
  });
  await waitUntil(() => values.length === count, `${count} records of ${topic}`);

  const commits = [...nextOffsets].map(([partition, offset]) => ({ topic, partition, offset }));
  await consumer.commitOffsets(commits);
  await consumer.disconnect();

  const [topicOffsets] = await admin.fetchOffsets({ groupId, topics: [topic] });
  for (const { partition, offset } of commits) {
    const stored = topicOffsets.partitions.find((entry) => entry.partition === partition);
    assert.equal(stored.offset, offset);
  }
  return values;
}

/** Starts a member that appends the value of each record to its field `values`. */
async function startCollectingMember(topic, groupId) {
  const values = [];
  const member = await startMember(topic, groupId, ({ message }) => {
    values.push(String(message.value));
  });
  member.values = values;
  return member;
}

/**
 * Starts a member of a group. The result has its `consumer`, and its assigned `partitions`, which
 * each rebalance updates.
 */
async function startMember(topic, groupId, onMessage) {
  const consumer = kafka.consumer({
    groupId,
    heartbeatInterval: 300,
    sessionTimeout: 10_000,
    maxWaitTimeInMs: 100,
  });
  const member = { consumer, partitions: [] };
  consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
    member.partitions = payload.memberAssignment[topic] ?? [];
  });

  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ autoCommit: false, eachMessage: async (payload) => onMessage(payload) });
  return member;
}

async function waitUntil(condition, description) {
  const deadline = Date.now() + WAIT_MS;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`not within ${WAIT_MS / 1000} s: ${description}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

main().catch((error) => {
  console.error(error);
  console.log(`FAIL start ${error.message}`);
  process.exit(1);
});
