package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/IBM/sarama"

	"ottla/compat/comparisons/clients/go/life"
)

const heartbeatInterval = 300 * time.Millisecond

// member is a group member whose records are read one by one from a channel.
type member struct {
	group   sarama.ConsumerGroup
	records chan *sarama.ConsumerMessage
	cancel  context.CancelFunc
	ended   chan struct{}

	mu      sync.Mutex
	session sarama.ConsumerGroupSession // nil while the group rebalances
}

func (s *scenario) join(topic, group string) (*member, error) {
	joined, err := sarama.NewConsumerGroup(s.bootstrap, group, newConfig(s.usual))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &member{group: joined, records: make(chan *sarama.ConsumerMessage), cancel: cancel, ended: make(chan struct{})}
	go func() {
		defer close(m.ended)
		for ctx.Err() == nil {
			// Consume returns at each rebalance.
			if err := joined.Consume(ctx, []string{topic}, m); err != nil {
				fmt.Println("consuming:", err)
				time.Sleep(heartbeatInterval)
			}
		}
	}()
	return m, nil
}

func (m *member) leave() error {
	m.cancel()
	<-m.ended
	return m.group.Close()
}

// Setup, Cleanup and ConsumeClaim implement Sarama's ConsumerGroupHandler.
func (m *member) Setup(session sarama.ConsumerGroupSession) error {
	m.setSession(session)
	return nil
}

func (m *member) Cleanup(sarama.ConsumerGroupSession) error {
	m.setSession(nil)
	return nil
}

func (m *member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		select {
		case m.records <- record:
		case <-session.Context().Done():
			return nil
		}
	}
	return nil
}

func (m *member) setSession(session sarama.ConsumerGroupSession) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.session = session
}

func (m *member) owned(topic string) []int32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.session == nil {
		return nil
	}
	return m.session.Claims()[topic]
}

func (m *member) take(ctx context.Context, count int) ([]*sarama.ConsumerMessage, error) {
	var taken []*sarama.ConsumerMessage
	for len(taken) < count {
		select {
		case record := <-m.records:
			taken = append(taken, record)
		case <-ctx.Done():
			return nil, fmt.Errorf("%d of %d records came", len(taken), count)
		}
	}
	return taken, nil
}

func (m *member) commit(taken []*sarama.ConsumerMessage) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, record := range taken {
		m.session.MarkMessage(record, "")
	}
	m.session.Commit()
}

func (s *scenario) rebalance(ctx context.Context) error {
	topic, group := s.prefix+"-rebalance", s.prefix+"-rg"
	if err := s.createTopic(ctx, topic, 4, nil); err != nil {
		return err
	}
	a, err := s.join(topic, group)
	if err != nil {
		return err
	}
	if err := life.WaitUntil(ctx, "one member owns all 4 partitions", func() bool { return len(a.owned(topic)) == 4 }); err != nil {
		return err
	}
	b, err := s.join(topic, group)
	if err != nil {
		return err
	}
	if err := life.WaitUntil(ctx, "2 partitions each", func() bool { return len(a.owned(topic)) == 2 && len(b.owned(topic)) == 2 }); err != nil {
		return err
	}
	both := map[int32]bool{}
	for _, partition := range append(a.owned(topic), b.owned(topic)...) {
		both[partition] = true
	}
	if err := life.Equal("partitions of both members", len(both), 4); err != nil {
		return err
	}
	if err := s.describedAs(group, "Stable", 2); err != nil {
		return err
	}
	if err := b.leave(); err != nil {
		return err
	}
	if err := life.WaitUntil(ctx, "the one that stays takes over", func() bool { return len(a.owned(topic)) == 4 }); err != nil {
		return err
	}
	if err := s.takesOver(ctx, a, topic); err != nil {
		return err
	}
	return a.leave()
}

// takesOver sends ten records to each of the four partitions and expects the remaining member to receive all of them.
func (s *scenario) takesOver(ctx context.Context, a *member, topic string) error {
	sent := s.records(topic, 40, 4, 0)
	if err := s.produce(sent, sarama.CompressionNone); err != nil {
		return err
	}
	taken, err := a.take(ctx, len(sent))
	if err != nil {
		return err
	}
	return life.Equal("records after the take-over", life.Sorted(valuesOf(taken)), life.Sorted(values(sent)))
}

func (s *scenario) groups(context.Context) error {
	group := s.prefix + "-rg"
	listed, err := s.admin.ListConsumerGroups()
	if err != nil {
		return err
	}
	if err := life.Equal("listed protocol type", listed[group], "consumer"); err != nil {
		return err
	}
	return s.describedAs(group, "Empty", 0)
}

func (s *scenario) describedAs(group, state string, members int) error {
	described, err := s.admin.DescribeConsumerGroups([]string{group})
	if err != nil {
		return err
	}
	return life.Equal("described group", fmt.Sprint(described[0].State, len(described[0].Members)), fmt.Sprint(state, members))
}

// consumeAndCommit reads exactly count records, commits the offsets after them, checks the commit, and leaves the
// group.
func (s *scenario) consumeAndCommit(ctx context.Context, topic, group string, count int) ([]string, error) {
	m, err := s.join(topic, group)
	if err != nil {
		return nil, err
	}
	taken, err := m.take(ctx, count)
	if err != nil {
		return nil, err
	}
	m.commit(taken)
	next := map[int32]int64{}
	for _, record := range taken {
		next[record.Partition] = record.Offset + 1
	}
	committed, err := s.admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: {0, 1}})
	if err != nil {
		return nil, err
	}
	for partition, offset := range next {
		found := committed.GetBlock(topic, partition)
		if err := life.Equal(fmt.Sprintf("committed offset of partition %d", partition), found.Offset, offset); err != nil {
			return nil, err
		}
	}
	return valuesOf(taken), m.leave()
}

func valuesOf(records []*sarama.ConsumerMessage) []string {
	var values []string
	for _, record := range records {
		values = append(values, string(record.Value))
	}
	return values
}
