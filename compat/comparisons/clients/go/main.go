// Runs the steps of ../README.md with franz-go.
//	go-client BOOTSTRAP PREFIX scenario|before|after
//	go-client BOOTSTRAP TOPIC read COUNT     the values of partition 0 to stdout, one a line (for ../../realtext)
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"ottla/compat/comparisons/clients/go/life"
)

func main() {
	if len(os.Args) < 4 {
		fmt.Fprintln(os.Stderr, "usage: go-client BOOTSTRAP PREFIX scenario|before|after, or BOOTSTRAP TOPIC read COUNT")
		os.Exit(2)
	}
	bootstrap, prefix, part := os.Args[1], os.Args[2], os.Args[3]
	if part == "read" {
		if err := read(bootstrap, prefix, os.Args[4]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	s, err := newScenario(bootstrap, prefix)
	if err != nil {
		fmt.Println("FAIL start", err)
		os.Exit(1)
	}
	life.Run(s.part(part))
}

// read prints COUNT values of partition 0 from its beginning, and fails if there are more.
func read(bootstrap, topic, countText string) error {
	count, err := strconv.Atoi(countText)
	if err != nil {
		return err
	}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(0)}}),
		kgo.FetchMaxWait(200*time.Millisecond),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	out := bufio.NewWriterSize(os.Stdout, 1<<20)
	defer out.Flush()
	for next := int64(0); next < int64(count); {
		ctx, cancel := context.WithTimeout(context.Background(), life.WaitTime)
		fetches := client.PollFetches(ctx)
		cancel()
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("after %d of %d records: %w", next, count, err)
		}
		for _, r := range fetches.Records() {
			if r.Offset != next {
				return fmt.Errorf("offset %d where %d comes next", r.Offset, next)
			}
			next++
			out.Write(r.Value)
			out.WriteByte('\n')
		}
	}
	return nil
}
