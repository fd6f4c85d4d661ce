// Subscribes to a topic that does not exist yet, as the first start of a service does. Arguments:
// broker, topic.
const { Kafka, logLevel } = require("kafkajs");

async function main(broker, topic) {
  const consumer = new Kafka({ brokers: [broker], logLevel: logLevel.NOTHING }).consumer({
    groupId: topic,
  });
  await consumer.connect();
  try {
    await consumer.subscribe({ topic });
    console.log("subscribed");
  } catch (error) {
    console.log(error.type);
  }
  await consumer.disconnect();
}

main(...process.argv.slice(2));
