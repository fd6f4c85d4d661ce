// Starts an image with Testcontainers, and writes and reads a record. Arguments: image, value.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/testcontainers/testcontainers-go/modules/kafka"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	start := time.Now()
	// The module formats the directories with a random id, regardless of this option. The node must start anyway.
	container, err := kafka.Run(ctx, os.Args[1], kafka.WithClusterID("first"))
	must(err)
	fmt.Println("started", time.Since(start).Milliseconds())
	brokers, err := container.Brokers(ctx)
	must(err)
	producer, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.AllowAutoTopicCreation())
	must(err)
	must(producer.ProduceSync(ctx, &kgo.Record{Topic: "first", Value: []byte(os.Args[2])}).FirstErr())
	producer.Close()
	consumer, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.ConsumeTopics("first"), kgo.ConsumerGroup("first"))
	must(err)
	fetches := consumer.PollFetches(ctx)
	must(fetches.Err())
	for _, record := range fetches.Records() {
		fmt.Println("read", time.Since(start).Milliseconds(), string(record.Value))
	}
	consumer.Close()
	must(container.Terminate(ctx))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
