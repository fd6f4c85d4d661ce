// Package life contains what the Go clients of ../../README.md share: a runner that reports each step, comparisons and
// waiting.
package life

import (
	"context"
	"fmt"
	"os"
	"sort"
	"strings"
	"time"
)

// WaitTime is the time limit of one step.
const WaitTime = 30 * time.Second

// Step is one row of the table in ../../README.md.
type Step struct {
	Name string
	Run  func(context.Context) error
}

// Run executes the steps in order, prints `ok NAME` or `FAIL NAME reason` for each, and exits with code 1 if one
// failed.
func Run(steps []Step) {
	failed := false
	for _, step := range steps {
		ctx, cancel := context.WithTimeout(context.Background(), WaitTime)
		if err := step.Run(ctx); err != nil {
			failed = true
			fmt.Println("FAIL", step.Name, strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok", step.Name)
		}
		cancel()
	}
	if failed {
		os.Exit(1)
	}
}

// Equal compares the printed forms, which works for numbers, strings and slices of them, and gives readable failures.
func Equal(what string, got, want any) error {
	g, w := fmt.Sprint(got), fmt.Sprint(want)
	if g == w {
		return nil
	}
	if len(g) > 300 {
		g = g[:300] + "..."
	}
	if len(w) > 300 {
		w = w[:300] + "..."
	}
	return fmt.Errorf("%s: got %s, want %s", what, g, w)
}

// Sorted returns a sorted copy.
func Sorted(values []string) []string {
	values = append([]string(nil), values...)
	sort.Strings(values)
	return values
}

// WaitUntil repeats condition until it is true or the time of the step is up.
func WaitUntil(ctx context.Context, what string, condition func() bool) error {
	for !condition() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("not in time: %s", what)
		case <-time.After(20 * time.Millisecond):
		}
	}
	return nil
}
