package sqs

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/metrics"
)

// unknownAction labels a request whose action is invalid or was not read, so that clients cannot create series.
const unknownAction = "unknown"

// counters has the totals of each action. The map does not change after newCounters.
type counters map[string]*actionCounters

type actionCounters struct {
	requests atomic.Uint64

	mu     sync.Mutex
	errors map[string]uint64 // by code
}

func newCounters() counters {
	c := counters{}
	for _, action := range append(slices.Collect(maps.Keys(actions)), unknownAction) {
		// Prometheus misses the first increase of a series that did not exist before it.
		c[action] = &actionCounters{errors: map[string]uint64{serviceUnavailable.code: 0}}
	}
	return c
}

// count records a response and the error codes in it.
func (c counters) count(action string, codes []string) {
	n := c[action]
	if n == nil {
		n = c[unknownAction]
	}
	n.requests.Add(1)
	if len(codes) == 0 {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, code := range codes {
		n.errors[code]++
	}
}

func (n *actionCounters) errorsByCode() map[string]uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.errors)
}

// WriteMetrics writes the metrics of the SQS listener.
func (s *Server) WriteMetrics(out *metrics.Writer) {
	begin := func(name, help string, labels ...string) {
		out.Begin(&metrics.Family{Name: "millrace_gateway_sqs_" + name, Kind: metrics.KindCounter, Help: help, Labels: labels})
	}
	names := slices.Sorted(maps.Keys(s.counters))
	begin("requests_total", "Requests answered. The action is unknown if it is invalid, or if the request was refused before it was read.", "action")
	for _, action := range names {
		out.Uint(s.counters[action].requests.Load(), action)
	}
	begin("errors_total", "Error codes in responses, including those of single entries of a batch.", "action", "error")
	for _, action := range names {
		errors := s.counters[action].errorsByCode()
		for _, code := range slices.Sorted(maps.Keys(errors)) {
			out.Uint(errors[code], action, code)
		}
	}
	begin("auth_failures_total", "Requests that were refused for their access key or signature.", "error")
	for i, kind := range refusalKinds {
		out.Uint(s.refusals[i].count.Load(), kind.code)
	}
}
