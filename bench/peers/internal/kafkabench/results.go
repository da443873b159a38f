package kafkabench

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
)

// Result is a measured row, and one line of the results file. All of its sides are from one run.
type Result struct {
	Row      string          `json:"row"`
	Began    time.Time       `json:"began"`
	Machine  gauge.Machine   `json:"machine"`
	Versions []string        `json:"versions"`
	TurnTime time.Duration   `json:"turn_ns"`
	WarmUp   WarmUp          `json:"warm_up"`
	Turns    map[Side][]Turn `json:"turns"`
}

// Turn is one measurement of one side.
type Turn struct {
	Load        Speed   `json:"load"`
	Read        Speed   `json:"read,omitzero"`
	Stored      float64 `json:"stored_bytes,omitempty"` // per message, without preallocated space; only with Read
	Compiling   float64 `json:"compiling,omitempty"`    // the share of the JIT compiler in Kafka's CPU time
	BrokerPeak  int64   `json:"broker_peak_bytes"`      // resident memory since the start, summed over the nodes
	GatewayPeak int64   `json:"gateway_peak_bytes,omitempty"`
}

// Speed is a rate and its cost.
type Speed struct {
	Rate float64 `json:"rate"`   // messages per second
	CPU  float64 `json:"cpu_us"` // per message, in all processes of the server
}

// Read returns the results in a file, and none if it does not exist.
func Read(file string) ([]Result, error) {
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var results []Result
	for line := range bytes.Lines(text) {
		var r Result
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", file, len(results)+1, err)
		}
		if position(r.Row) < 0 {
			return nil, fmt.Errorf("%s:%d: unknown row %q", file, len(results)+1, r.Row)
		}
		results = append(results, r)
	}
	return results, nil
}

// save replaces the result of one row in a file, and keeps the others.
func save(file string, result Result) error {
	results, err := Read(file)
	if err != nil {
		return err
	}
	results = slices.DeleteFunc(results, func(r Result) bool { return r.Row == result.Row })
	results = append(results, result)
	slices.SortFunc(results, func(a, b Result) int { return position(a.Row) - position(b.Row) })
	var text bytes.Buffer
	for _, r := range results {
		if err := json.NewEncoder(&text).Encode(r); err != nil {
			return err
		}
	}
	if err := os.WriteFile(file+".new", text.Bytes(), 0o644); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
