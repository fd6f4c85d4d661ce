package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"

	"ottla/compat/comparisons/clients/go/life"
)

const recordCount = 200

var codecs = []sarama.CompressionCodec{
	sarama.CompressionNone, sarama.CompressionGZIP, sarama.CompressionSnappy, sarama.CompressionLZ4, sarama.CompressionZSTD,
}

type scenario struct {
	bootstrap []string
	prefix    string
	usual     bool
	client    sarama.Client
	admin     sarama.ClusterAdmin
	base      time.Time
	// The first values that the group has read, kept from the step `group` for the step `resume`.
	first []string
}

func newScenario(bootstrap, prefix string, usual bool) (*scenario, error) {
	client, err := sarama.NewClient([]string{bootstrap}, newConfig(usual))
	if err != nil {
		return nil, err
	}
	admin, err := sarama.NewClusterAdminFromClient(client)
	base := time.UnixMilli(time.Now().UnixMilli() - 3_600_000)
	return &scenario{bootstrap: []string{bootstrap}, prefix: prefix, usual: usual, client: client, admin: admin, base: base}, err
}

func (s *scenario) steps() []life.Step {
	steps := []life.Step{{Name: "create", Run: s.create}}
	for _, codec := range codecs {
		steps = append(steps, life.Step{Name: "codec-" + codec.String(), Run: func(ctx context.Context) error {
			return s.filled(ctx, s.prefix+"-"+codec.String(), 2, codec)
		}})
	}
	return append(steps, life.Step{Name: "group", Run: s.group}, life.Step{Name: "resume", Run: s.resume},
		life.Step{Name: "rebalance", Run: s.rebalance}, life.Step{Name: "groups", Run: s.groups},
		life.Step{Name: "timestamps", Run: s.timestamps}, life.Step{Name: "delete", Run: s.delete})
}

func (s *scenario) create(ctx context.Context) error {
	topic, retention := s.prefix+"-create", "86400000"
	if err := s.createTopic(ctx, topic, 3, map[string]*string{"retention.ms": &retention}); err != nil {
		return err
	}
	entries, err := s.admin.DescribeConfig(sarama.ConfigResource{Type: sarama.TopicResource, Name: topic, ConfigNames: []string{"retention.ms"}})
	if err != nil {
		return err
	}
	if len(entries) != 1 {
		return fmt.Errorf("%d entries where one was asked for", len(entries))
	}
	return life.Equal("retention.ms", entries[0].Value, retention)
}

func (s *scenario) group(ctx context.Context) (err error) {
	if err = s.filled(ctx, s.prefix+"-group", 2, sarama.CompressionNone); err != nil {
		return err
	}
	s.first, err = s.consumeAndCommit(ctx, s.prefix+"-group", s.prefix+"-g", 80)
	return err
}

func (s *scenario) resume(ctx context.Context) error {
	rest, err := s.consumeAndCommit(ctx, s.prefix+"-group", s.prefix+"-g", recordCount-80)
	if err != nil {
		return err
	}
	return life.Equal("values before and after the commit", life.Sorted(append(s.first, rest...)), life.Sorted(values(s.records("", recordCount, 2, 0))))
}

func (s *scenario) timestamps(ctx context.Context) error {
	topic := s.prefix + "-times"
	if err := s.filled(ctx, topic, 2, sarama.CompressionNone); err != nil {
		return err
	}
	// Partition 0 contains the records 0, 2, 4, ...: the first one at or after +41 ms is record 42, at offset 21.
	base := s.base.UnixMilli()
	for _, c := range []struct {
		at   int64
		want [2]int64
	}{
		{base + 41, [2]int64{21, 20}}, {base, [2]int64{0, 0}}, {base + 10_000, [2]int64{-1, -1}},
		{sarama.OffsetOldest, [2]int64{0, 0}}, {sarama.OffsetNewest, [2]int64{100, 100}},
	} {
		for partition, want := range c.want {
			got, err := s.client.GetOffset(topic, int32(partition), c.at)
			if err != nil {
				return err
			}
			if err := life.Equal(fmt.Sprintf("offset of partition %d at %d", partition, c.at), got, want); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *scenario) delete(ctx context.Context) error {
	topic := s.prefix + "-create"
	if err := s.admin.DeleteTopic(topic); err != nil {
		return err
	}
	return life.WaitUntil(ctx, "topic gone", func() bool {
		topics, err := s.admin.ListTopics()
		_, there := topics[topic]
		return err == nil && !there
	})
}

func (s *scenario) before(ctx context.Context) error {
	if err := s.filled(ctx, s.prefix+"-restart", 2, sarama.CompressionNone); err != nil {
		return err
	}
	_, err := s.consumeAndCommit(ctx, s.prefix+"-restart", s.prefix+"-restart-g", 120)
	return err
}

func (s *scenario) after(ctx context.Context) error {
	topic := s.prefix + "-restart"
	if err := s.produce(s.records(topic, 100, 2, recordCount), sarama.CompressionNone); err != nil {
		return err
	}
	got, err := s.consumeAndCommit(ctx, topic, s.prefix+"-restart-g", 180)
	if err != nil {
		return err
	}
	distinct, late := map[string]bool{}, 0
	for _, value := range got {
		number := strings.TrimPrefix(strings.Fields(value)[0], "value-")
		distinct[number] = true
		if i, _ := strconv.Atoi(number); i >= recordCount {
			late++
		}
	}
	if err := life.Equal("distinct records after the restart", len(distinct), 180); err != nil {
		return err
	}
	return life.Equal("records produced after the restart", late, 100)
}

// records creates records for the partitions i % partitions, each one millisecond after the previous one, with
// different sizes and a null key in every tenth record.
func (s *scenario) records(topic string, count, partitions, first int) []*sarama.ProducerMessage {
	var records []*sarama.ProducerMessage
	for i := first; i < first+count; i++ {
		r := &sarama.ProducerMessage{
			Topic:     topic,
			Partition: int32(i % partitions),
			Value:     sarama.StringEncoder(fmt.Sprintf("value-%d ", i) + strings.Repeat("compressible text, ", i%20)),
			Headers:   []sarama.RecordHeader{{Key: []byte("n"), Value: []byte(strconv.Itoa(i))}, {Key: []byte("bytes"), Value: []byte{0, 255, byte(i)}}},
			Timestamp: s.base.Add(time.Duration(i) * time.Millisecond),
		}
		if i%10 != 9 {
			r.Key = sarama.StringEncoder(fmt.Sprintf("key-%d", i))
		}
		records = append(records, r)
	}
	return records
}

func (s *scenario) createTopic(ctx context.Context, topic string, partitions int32, config map[string]*string) error {
	if err := s.admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: partitions, ReplicationFactor: 1, ConfigEntries: config}, false); err != nil {
		return err
	}
	return life.WaitUntil(ctx, fmt.Sprintf("%d partitions of %s", partitions, topic), func() bool {
		described, err := s.admin.DescribeTopics([]string{topic})
		return err == nil && described[0].Err == sarama.ErrNoError && len(described[0].Partitions) == int(partitions)
	})
}

// produce sends the records and stores the acknowledged offset in each.
func (s *scenario) produce(records []*sarama.ProducerMessage, codec sarama.CompressionCodec) error {
	config := newConfig(s.usual)
	config.Producer.Compression = codec
	producer, err := sarama.NewSyncProducer(s.bootstrap, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	return producer.SendMessages(records)
}

// filled creates a topic, fills it, reads it back, and compares every field.
func (s *scenario) filled(ctx context.Context, topic string, partitions int, codec sarama.CompressionCodec) error {
	if err := s.createTopic(ctx, topic, int32(partitions), nil); err != nil {
		return err
	}
	sent := s.records(topic, recordCount, partitions, 0)
	if err := s.produce(sent, codec); err != nil {
		return err
	}
	consumer, err := sarama.NewConsumerFromClient(s.client)
	if err != nil {
		return err
	}
	for partition := range partitions {
		reader, err := consumer.ConsumePartition(topic, int32(partition), sarama.OffsetOldest)
		if err != nil {
			return err
		}
		for i := partition; i < recordCount; i += partitions {
			select {
			case got := <-reader.Messages():
				if err := life.Equal("record", describe(got), describeSent(sent[i], i/partitions)); err != nil {
					return err
				}
			case <-ctx.Done():
				return fmt.Errorf("record %d did not come", i)
			}
		}
		if err := reader.Close(); err != nil {
			return err
		}
	}
	return nil
}

func describe(r *sarama.ConsumerMessage) string {
	text := fmt.Sprintf("%d %d %q %v %q %d", r.Partition, r.Offset, r.Key, r.Key == nil, r.Value, r.Timestamp.UnixMilli())
	for _, header := range r.Headers {
		text += fmt.Sprintf(" %s=%v", header.Key, header.Value)
	}
	return text
}

func describeSent(r *sarama.ProducerMessage, offset int) string {
	if r.Offset != int64(offset) {
		return fmt.Sprintf("offset %d, but %d was acknowledged", offset, r.Offset)
	}
	var key []byte
	if r.Key != nil {
		key, _ = r.Key.Encode()
	}
	value, _ := r.Value.Encode()
	text := fmt.Sprintf("%d %d %q %v %q %d", r.Partition, r.Offset, key, r.Key == nil, value, r.Timestamp.UnixMilli())
	for _, header := range r.Headers {
		text += fmt.Sprintf(" %s=%v", header.Key, header.Value)
	}
	return text
}

func values(records []*sarama.ProducerMessage) []string {
	var values []string
	for _, r := range records {
		value, _ := r.Value.Encode()
		values = append(values, string(value))
	}
	return values
}
