// For each line of input, which contains bootstrap servers, writes a record to a new topic and prints the value that it reads back.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// With the default intervals of 250 ms and more, a single retry would take longer than the start of most brokers.
const retryInterval = 10 * time.Millisecond

const apiVersionsKey = 18

func main() {
	fmt.Println("ready")
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if err := roundTrip(strings.Split(input.Text(), ",")); err != nil {
			log.Fatal(err)
		}
	}
}

func roundTrip(servers []string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// franz-go does not accept the response of librdkafka's mock cluster to a newer ApiVersions request.
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(apiVersionsKey, 2)
	client, err := kgo.NewClient(kgo.SeedBrokers(servers...), kgo.AllowAutoTopicCreation(), kgo.ProducerLinger(0), kgo.UnknownTopicRetries(-1),
		kgo.MetadataMinAge(retryInterval), kgo.RetryBackoffFn(func(int) time.Duration { return retryInterval }), kgo.DisableClientMetrics(),
		kgo.MaxVersions(versions))
	if err != nil {
		return err
	}
	defer client.Close()
	record, err := client.ProduceSync(ctx, &kgo.Record{Topic: "first", Value: []byte("first record")}).First()
	if err != nil {
		return err
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{record.Topic: {record.Partition: kgo.NewOffset().At(record.Offset)}})
	fetches := client.PollFetches(ctx)
	if err := fetches.Err(); err != nil {
		return err
	}
	fetches.EachRecord(func(read *kgo.Record) { fmt.Println(string(read.Value)) })
	return nil
}
