// Runs the steps of ../../README.md with Sarama.
//	sarama-client BOOTSTRAP PREFIX scenario|before|after
package main

import (
	"fmt"
	"os"

	"github.com/IBM/sarama"

	"ottla/compat/comparisons/clients/go/life"
)

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: sarama-client BOOTSTRAP PREFIX scenario|before|after")
		os.Exit(2)
	}
	s, err := newScenario(os.Args[1], os.Args[2], os.Args[3] == "scenario")
	if err != nil {
		fmt.Println("FAIL start", err)
		os.Exit(1)
	}
	switch os.Args[3] {
	case "before":
		life.Run([]life.Step{{Name: "before", Run: s.before}})
	case "after":
		life.Run([]life.Step{{Name: "after", Run: s.after}})
	default:
		life.Run(s.steps())
	}
}

// newConfig returns the default configuration that most applications use, in which the protocol version is that of
// Kafka 2.8, or one with the newest version that Sarama supports.
func newConfig(usual bool) *sarama.Config {
	config := sarama.NewConfig()
	if !usual {
		config.Version = sarama.MaxVersion
	}
	config.Producer.Return.Successes = true
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Net.MaxOpenRequests = 1
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	config.Consumer.Group.Heartbeat.Interval = heartbeatInterval
	config.Metadata.AllowAutoTopicCreation = false
	return config
}
