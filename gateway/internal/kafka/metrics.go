package kafka

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/metrics"
)

// counters are the totals of a listener.
type counters struct {
	requests       [kmsg.MaxKey + 1]atomic.Uint64
	received, sent atomic.Uint64                 // bytes
	failed         atomic.Uint64                 // connections
	batches        [len(formNames)]atomic.Uint64 // that were acknowledged

	mu     sync.Mutex
	errors map[errorKind]uint64
}

type errorKind struct{ api, code int16 }

// countErrors counts every error code of a response, including those of its topics and partitions.
func (n *counters) countErrors(r kmsg.Response) {
	if r.Key() == kmsg.ApiVersions.Int16() { // its only error is a normal step in negotiating the version
		return
	}
	walk(reflect.ValueOf(r), func(v reflect.Value, s *shape) {
		if s.errorCode >= 0 && v.Field(s.errorCode).Int() != 0 {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.errors[errorKind{r.Key(), int16(v.Field(s.errorCode).Int())}]++
		}
	})
}

// WriteMetrics writes the listener's metrics.
func (s *Server) WriteMetrics(out *metrics.Writer) {
	begin := func(name string, kind metrics.Kind, help string, labels ...string) {
		out.Begin(&metrics.Family{Name: "millrace_gateway_kafka_" + name, Kind: kind, Help: help, Labels: labels})
	}
	n := &s.counters
	begin("requests_total", metrics.KindCounter, "Requests received.", "api")
	for _, key := range slices.Sorted(maps.Keys(s.apis)) {
		out.Uint(n.requests[key].Load(), kmsg.NameForKey(key))
	}
	n.mu.Lock()
	errors := maps.Clone(n.errors)
	n.mu.Unlock()
	begin("errors_total", metrics.KindCounter, "Error codes in responses, including those of single topics and partitions.", "api", "error")
	for _, kind := range slices.SortedFunc(maps.Keys(errors), func(a, b errorKind) int { return cmp.Or(cmp.Compare(a.api, b.api), cmp.Compare(a.code, b.code)) }) {
		out.Uint(errors[kind], kmsg.NameForKey(kind.api), kerr.TypedErrorForCode(kind.code).Message)
	}
	begin("connections_failed_total", metrics.KindCounter, "Connections that were refused or ended with an error, which the log names.")
	out.Uint(n.failed.Load())
	begin("batches_total", metrics.KindCounter, "Acknowledged batches of producers: stored unchanged, converted, or converted after the broker refused them unchanged.", "form")
	for form, name := range formNames {
		out.Uint(n.batches[form].Load(), name)
	}
	begin("received_bytes_total", metrics.KindCounter, "Bytes of requests.")
	out.Uint(n.received.Load())
	begin("sent_bytes_total", metrics.KindCounter, "Bytes of responses.")
	out.Uint(n.sent.Load())
	used, waiting := s.memory.state()
	begin("memory_bytes", metrics.KindGauge, "Memory that counts against --kafka-memory.")
	out.Uint(uint64(used))
	begin("memory_limit_bytes", metrics.KindGauge, "The value of --kafka-memory.")
	out.Uint(uint64(s.memory.limit))
	begin("memory_waiting", metrics.KindGauge, "Requests that wait for memory.")
	out.Uint(uint64(waiting))
}
