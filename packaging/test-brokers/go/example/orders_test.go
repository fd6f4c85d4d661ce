// Example tests with franz-go.
package orders

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"ottla/ottlatest"
)

const topic = "orders"

func connect(t *testing.T, cluster *ottlatest.Cluster, options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(cluster.Brokers...),
		kgo.DefaultProduceTopic(topic),
		kgo.AllowAutoTopicCreation(),
		kgo.UnknownTopicRetries(-1),
		kgo.MetadataMinAge(10*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 10 * time.Millisecond }),
	)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func send(t *testing.T, client *kgo.Client, wantOffset int64) {
	t.Helper()
	record, err := client.ProduceSync(t.Context(), kgo.StringRecord("order")).First()
	if err != nil || record.Offset != wantOffset {
		t.Fatalf("offset %d, want %d; error: %v", record.Offset, wantOffset, err)
	}
}

func TestProducerRetriesWithoutDuplicates(t *testing.T) {
	cluster := ottlatest.Start(t, 1)
	client := connect(t, cluster)
	cluster.Inject(ottlatest.Fault{API: "Produce", Error: "NOT_ENOUGH_REPLICAS", Times: 2})
	cluster.Inject(ottlatest.Fault{API: "Produce", Drop: "response"})
	cluster.Inject(ottlatest.Fault{API: "Produce", DelayMs: 20})
	send(t, client, 0)
	send(t, client, 1)
	if pending := cluster.PendingFaults(); pending != 0 {
		t.Fatalf("%d faults have not occurred", pending)
	}
	cluster.Inject(ottlatest.Fault{API: "Produce", Error: "TOPIC_AUTHORIZATION_FAILED", Always: true})
	if err := client.ProduceSync(t.Context(), kgo.StringRecord("denied")).FirstErr(); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		t.Fatalf("error %v, want TOPIC_AUTHORIZATION_FAILED", err)
	}
	cluster.ClearFaults()
	send(t, client, 2)
}

func TestProducerFollowsTheLeader(t *testing.T) {
	cluster := ottlatest.Start(t, 3)
	client := connect(t, cluster)
	send(t, client, 0)
	leader, _, err := client.PartitionLeader(topic, 0)
	if err != nil {
		t.Fatal(err)
	}
	cluster.Kill(leader)
	send(t, client, 1)
	cluster.Restart(leader)
	send(t, client, 2)
}

func TestOldRecordsAreDeleted(t *testing.T) {
	// With the client's timestamp, the second record would also be two hours old for the broker.
	cluster := ottlatest.Start(t, 1, "log.retention.hours=1", "log.message.timestamp.type=LogAppendTime")
	producer := connect(t, cluster)
	send(t, producer, 0)
	cluster.Pause(1)
	cluster.AdvanceClock(2 * time.Hour)
	cluster.Resume(1)
	send(t, producer, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	records := connect(t, cluster, kgo.ConsumeTopics(topic)).PollFetches(ctx).Records()
	if len(records) != 1 || records[0].Offset != 1 {
		t.Fatalf("records %v, want only offset 1", records)
	}
}
