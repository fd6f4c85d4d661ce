// Package ottlatest starts a Kafka-compatible broker or cluster for a test, and injects faults into it.
//
// It runs the program that the environment variable OTTLA_BIN names, or else ottla from the PATH. All functions fail the
// test if there is an error, so they must be called on the goroutine of the test.
package ottlatest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// Cluster is a running cluster whose brokers have the ids 1, 2, 3 and so on.
type Cluster struct {
	// Brokers contains the addresses of the brokers, in the order of their ids.
	Brokers []string
	// DataDir is the temporary directory with the log directories.
	DataDir string

	t          testing.TB
	controlURL string
}

// Fault is a fault for client requests of one API. Set one of Error, DelayMs and Drop. It applies to one request on any
// broker, unless Times, Always or Broker is set.
type Fault struct {
	// API is a name from Kafka's protocol guide, such as "Produce".
	API string `json:"api"`
	// Error is the name of an error code, such as "NOT_ENOUGH_REPLICAS".
	Error   string `json:"error,omitempty"`
	DelayMs int64  `json:"delay_ms,omitempty"`
	// Drop is "request" or "response".
	Drop   string `json:"drop,omitempty"`
	Times  int    `json:"times,omitempty"`
	Always bool   `json:"always,omitempty"`
	Broker int32  `json:"broker,omitempty"`
}

// Start starts a cluster that stops and removes its data when the test ends. Each setting has the form "key=value", with
// a key of server.properties.
func Start(t testing.TB, nodes int, settings ...string) *Cluster {
	t.Helper()
	program := os.Getenv("OTTLA_BIN")
	if program == "" {
		program = "ottla"
	}
	command := exec.Command(program, "test-cluster", fmt.Sprintf("--nodes=%d", nodes))
	for _, setting := range settings {
		command.Args = append(command.Args, "--override="+setting)
	}
	var log bytes.Buffer
	command.Stderr = &log
	input, err := command.StdinPipe()
	check(t, "create a pipe", err)
	output, err := command.StdoutPipe()
	check(t, "create a pipe", err)
	check(t, "run ottla (install it, or set OTTLA_BIN)", command.Start())
	t.Cleanup(func() {
		input.Close()
		if err := command.Wait(); err != nil {
			t.Errorf("ottla test-cluster failed: %v", err)
		}
		if t.Failed() && log.Len() > 0 {
			t.Logf("log of ottla test-cluster:\n%s", &log)
		}
	})
	var started struct {
		BootstrapServers string `json:"bootstrap_servers"`
		ControlURL       string `json:"control_url"`
		DataDir          string `json:"data_dir"`
	}
	check(t, "read the addresses of the cluster", json.NewDecoder(output).Decode(&started))
	return &Cluster{strings.Split(started.BootstrapServers, ","), started.DataDir, t, started.ControlURL}
}

// Pause freezes a broker, like SIGSTOP.
func (c *Cluster) Pause(broker int32) {
	c.t.Helper()
	c.send(fields{"command": "pause", "broker": broker})
}

// Resume continues a paused broker.
func (c *Cluster) Resume(broker int32) {
	c.t.Helper()
	c.send(fields{"command": "resume", "broker": broker})
}

// Kill ends a broker without a clean shutdown. The other brokers know the new leaders when it returns.
func (c *Cluster) Kill(broker int32) {
	c.t.Helper()
	c.send(fields{"command": "kill", "broker": broker})
}

// Restart starts a broker again with the same port and data, and kills it first if it is running.
func (c *Cluster) Restart(broker int32) {
	c.t.Helper()
	c.send(fields{"command": "restart", "broker": broker})
}

// Inject adds a fault for the requests that clients send from now on.
func (c *Cluster) Inject(fault Fault) {
	c.t.Helper()
	c.send(struct {
		Command string `json:"command"`
		Fault
	}{"inject", fault})
}

// PendingFaults returns the number of faults that are not used up.
func (c *Cluster) PendingFaults() int {
	c.t.Helper()
	return c.send(fields{"command": "status"})
}

// ClearFaults removes all request faults.
func (c *Cluster) ClearFaults() {
	c.t.Helper()
	c.send(fields{"command": "clear_faults"})
}

// AdvanceClock advances the time for retention, group sessions and transaction timeouts.
func (c *Cluster) AdvanceClock(by time.Duration) {
	c.t.Helper()
	c.send(fields{"command": "advance_clock", "ms": by.Milliseconds()})
}

type fields map[string]any

// send executes a command and returns the number of pending faults.
func (c *Cluster) send(command any) int {
	c.t.Helper()
	body, err := json.Marshal(command)
	check(c.t, "encode the command", err)
	response, err := http.Post(c.controlURL, "application/json", bytes.NewReader(body))
	check(c.t, "send the command", err)
	defer response.Body.Close()
	var result struct {
		Error         string `json:"error"`
		PendingFaults int    `json:"pending_faults"`
	}
	check(c.t, "read the response", json.NewDecoder(response.Body).Decode(&result))
	if result.Error != "" {
		c.t.Fatalf("ottlatest: %s", result.Error)
	}
	return result.PendingFaults
}

func check(t testing.TB, operation string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("ottlatest: failed to %s: %v", operation, err)
	}
}
