// Starts an image with Testcontainers, and writes and reads a record. Arguments: image, value.
const { KafkaContainer } = require("@testcontainers/kafka");
const { Kafka, logLevel } = require("kafkajs");

async function main(image, value) {
  const start = Date.now();
  const container = await new KafkaContainer(image).start();
  console.log(`started ${Date.now() - start}`);
  const kafka = new Kafka({
    brokers: [`${container.getHost()}:${container.getMappedPort(9093)}`],
    logLevel: logLevel.NOTHING,
  });
  const producer = kafka.producer();
  await producer.connect();
  await producer.send({ topic: "first", messages: [{ value }] });
  await producer.disconnect();
  const consumer = kafka.consumer({ groupId: "first", maxWaitTimeInMs: 500 });
  await consumer.subscribe({ topic: "first", fromBeginning: true });
  const read = await new Promise((resolve, reject) =>
    consumer.run({ eachMessage: async ({ message }) => resolve(message) }).catch(reject),
  );
  console.log(`read ${Date.now() - start} ${read.value}`);
  await consumer.disconnect();
  await container.stop();
}

main(...process.argv.slice(2)).catch((error) => {
  console.error(error);
  process.exit(1);
});
