package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
)

// Result is a measured row, and one line of its table's file. All of its sides are from one run.
type Result struct {
	Row        string            `json:"row"`
	Began      time.Time         `json:"began"`
	Machine    gauge.Machine     `json:"machine"`
	Versions   []string          `json:"versions"` // the first is that of millrace
	TurnTime   time.Duration     `json:"turn_ns"`
	StealLimit float64           `json:"steal_limit,omitempty"` // from which a turn was repeated; 0 = none was
	WarmUp     *WarmUp           `json:"warm_up,omitempty"`     // only beside Kafka
	Turns      map[string][]Turn `json:"turns"`                 // by side
	Printed    *Printed          `json:"printed,omitempty"`     // instead of Turns
}

// Printed is a whole table that was not measured row by row.
type Printed struct {
	Turns    int    `json:"turns"`
	Markdown string `json:"markdown"`
}

// Turn is one measurement of one side.
type Turn struct {
	Load        Speed         `json:"load,omitzero"`
	Read        Speed         `json:"read,omitzero"`
	Stored      float64       `json:"stored_bytes,omitempty"` // per message, without preallocated space; only with Read
	Gap         time.Duration `json:"gap_ns,omitempty"`       // the longest wait around a fault, instead of Load
	Latency     Latency       `json:"latency,omitzero"`
	LiveRate    float64       `json:"live_rate,omitempty"` // messages per second that a steady load reached beside Read
	Stolen      float64       `json:"stolen,omitempty"`    // the share of the machine's CPU time that its host took
	Compiling   float64       `json:"compiling,omitempty"` // the share of the JIT compiler in Kafka's CPU time
	BrokerPeak  int64         `json:"broker_peak_bytes"`   // resident memory since the start, summed over the nodes
	GatewayPeak int64         `json:"gateway_peak_bytes,omitempty"`
}

// Speed is a rate and its cost.
type Speed struct {
	Rate float64 `json:"rate"`   // messages per second
	CPU  float64 `json:"cpu_us"` // per message, in all processes of the server
}

// Latency is percentiles of the time from when a message was due until a consumer had it.
type Latency struct {
	P50  time.Duration `json:"p50_ns"`
	P99  time.Duration `json:"p99_ns"`
	P999 time.Duration `json:"p999_ns"`
	Max  time.Duration `json:"max_ns"`
}

func (t Turn) String() string {
	if t.Latency.Max > 0 {
		return fmt.Sprintf("%9.0f msg/s, p50 %6.1f ms, p99 %6.1f ms", t.Load.Rate, p50Millis(t), p99Millis(t))
	}
	if t.Gap > 0 {
		return fmt.Sprintf("gap of %d ms", t.Gap.Milliseconds())
	}
	return fmt.Sprintf("%9.0f msg/s %8.2f µs", t.Load.Rate, t.Load.CPU)
}

func (r *Result) addVersions(versions []string) {
	for _, v := range versions {
		if v != "" && !slices.Contains(r.Versions, v) {
			r.Versions = append(r.Versions, v)
		}
	}
}

// rounds returns the number of turns of each side.
func (r Result) rounds() (n int) {
	if r.Printed != nil {
		return r.Printed.Turns
	}
	for _, turns := range r.Turns {
		n = max(n, len(turns))
	}
	return n
}

// file returns the path of the table's results.
func (t table) file(dir string) string { return filepath.Join(dir, t.name+".jsonl") }

// readFile returns nothing for a file that does not exist.
func readFile(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return text, err
}

func readResults(file string) (results []Result, err error) {
	text, err := readFile(file)
	if err != nil {
		return nil, err
	}
	for line := range bytes.Lines(text) {
		var r Result
		if err := json.Unmarshal(line, &r); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", file, len(results)+1, err)
		}
		results = append(results, r)
	}
	return results, nil
}

// saveResult replaces the result of one row in a file, and keeps the others.
func saveResult(file string, result Result) error {
	results, err := readResults(file)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(results, func(r Result) bool { return r.Row == result.Row }); i >= 0 {
		results[i] = result
	} else {
		results = append(results, result)
	}
	var text bytes.Buffer
	for _, r := range results {
		if err := json.NewEncoder(&text).Encode(r); err != nil {
			return err
		}
	}
	return replaceFile(file, text.Bytes())
}

func replaceFile(file string, text []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}
