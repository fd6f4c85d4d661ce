// Example tests with KafkaJS, for `node --test`. They need the packages ottla and kafkajs.
"use strict";

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { test } = require("node:test");
const { Kafka, logLevel } = require("kafkajs");
const { startCluster } = require("ottla");

const topic = "orders";

/** Starts a cluster and a producer that both end with the test. */
async function start(t, options) {
  const cluster = await startCluster(options);
  const kafka = new Kafka({
    brokers: cluster.brokers,
    logLevel: logLevel.NOTHING,
    retry: { initialRetryTime: 20, retries: 12 },
  });
  const producer = kafka.producer();
  const admin = kafka.admin();

  t.after(async () => {
    await Promise.all([producer.disconnect(), admin.disconnect()]);
    await cluster.close();
  });
  await producer.connect();

  /** Produces one record, and returns its offset. */
  async function send(value) {
    const [result] = await producer.send({ topic, messages: [{ value }] });
    return Number(result.baseOffset);
  }
  return { cluster, admin, send };
}

test("the producer retries temporary errors and reports others", async (t) => {
  const { cluster, send } = await start(t);

  // The producer retries until a request succeeds, which uses up both faults.
  await cluster.inject("Produce", { error: "NOT_ENOUGH_REPLICAS", times: 2 });
  await cluster.inject("Produce", { delayMs: 20 });
  assert.equal(await send("first"), 0);
  assert.equal(await cluster.pendingFaults(), 0);

  // This error is not retriable, so it reaches the application.
  await cluster.inject("Produce", { error: "TOPIC_AUTHORIZATION_FAILED", always: true });
  await assert.rejects(send("second"), { type: "TOPIC_AUTHORIZATION_FAILED" });

  await cluster.clearFaults();
  assert.equal(await send("third"), 1);
});

test("the producer follows the leader", async (t) => {
  const { cluster, admin, send } = await start(t, { nodes: 3 });
  await send("first");

  const metadata = await admin.fetchTopicMetadata({ topics: [topic] });
  const { leader } = metadata.topics[0].partitions[0];
  await cluster.kill(leader);
  assert.equal(await send("second"), 1);

  await cluster.restart(leader);
  assert.equal((await admin.describeCluster()).brokers.length, 3);
});

test("old records are deleted", async (t) => {
  const { cluster, admin, send } = await start(t, { settings: { "log.retention.hours": 1 } });
  await send("first");

  const twoHoursMs = 2 * 60 * 60 * 1000;
  await cluster.pause();
  await cluster.advanceClock(twoHoursMs);
  await cluster.resume();

  const [{ low: logStartOffset }] = await admin.fetchTopicOffsets(topic);
  assert.equal(logStartOffset, "1");
});

test("errors are reported, and closing removes the data", async () => {
  const cluster = await startCluster();
  await assert.rejects(cluster.kill(2), /there is no broker 2/);

  await cluster.close();
  assert.ok(!fs.existsSync(cluster.dataDir));

  await assert.rejects(startCluster({ nodes: 0 }), /exited with code 1/);
});
