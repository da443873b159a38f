package operate

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// sample is a sample of the broker's statistics.
type sample struct {
	at    time.Time
	stats map[string]uint64
	node  string // the ID of the member that was asked; empty = the broker is in no cluster
}

func takeSample(ctx context.Context, cl *client.Client, now func() time.Time) (sample, error) {
	s, err := cl.Stats(ctx)
	l := sample{at: now(), stats: make(map[string]uint64, len(s.Items))}
	for _, item := range s.Items {
		l.stats[item.Name] = item.Value
	}
	if err != nil || l.stats["cluster_nodes"] == 0 {
		return l, err
	}
	hello, err := cl.Broker(ctx)
	l.node = fmt.Sprintf("%016x", hello.NodeID)
	return l, err
}

// Rates is a broker's activity between two samples. Rates are per second, and the JSON names are stable.
type Rates struct {
	Time        string  `json:"time"` // of the later sample, RFC 3339
	Seconds     float64 `json:"seconds"`
	MessagesIn  float64 `json:"messages_in"`
	BytesIn     float64 `json:"bytes_in"` // over client connections
	MessagesOut float64 `json:"messages_out"`
	BytesOut    float64 `json:"bytes_out"`
	Requests    float64 `json:"requests"`
	Acks        float64 `json:"acks"` // of queues
	Syncs       float64 `json:"syncs"`
	SyncMillis  float64 `json:"sync_ms"` // mean of those that ended; 0 = none did
	SyncRunning float64 `json:"sync_running_ms"`
	CPU         float64 `json:"cpu_percent"` // 100 = one processor
	RSS         uint64  `json:"rss_bytes"`
	Connections uint64  `json:"connections"`
	Topics      uint64  `json:"topics"`
	Unsynced    uint64  `json:"unsynced_bytes"`
	DiskFree    uint64  `json:"disk_free_bytes"`
	Restarted   bool    `json:"restarted"` // the process restarted since the previous sample, so counts are from its start
	Problems    uint64  `json:"problems"`  // how many things are wrong; health lists them

	Node  string `json:"node,omitzero"`  // in a cluster, the ID of the one member that the rates describe
	Nodes uint64 `json:"nodes,omitzero"` // the number of members
}

// scope says which part of a cluster the rates describe.
func (r *Rates) scope() string {
	return fmt.Sprintf("node %s only (1 of %d)", r.Node, r.Nodes)
}

// between computes the rates between two samples. The counters of a restarted process start at 0.
func between(before, now sample) Rates {
	span := now.at.Sub(before.at).Seconds()
	r := Rates{Time: now.at.UTC().Format(time.RFC3339), Seconds: span, RSS: now.stats["rss_bytes"], Connections: now.stats["connections_clients"],
		Topics: now.stats["topics"], Unsynced: now.stats["unsynced_bytes"], DiskFree: now.stats["disk_free_bytes"],
		SyncRunning: float64(now.stats["sync_running_nanos"]) / 1e6,
		Problems:    now.stats["problems"],
		Node:        now.node, Nodes: now.stats["cluster_nodes"],
		Restarted: now.stats["pid"] != before.stats["pid"] || now.node != before.node}
	grown := func(name string) float64 {
		was := before.stats[name]
		if r.Restarted || was > now.stats[name] {
			was = 0
		}
		return float64(now.stats[name] - was)
	}
	if syncs := grown("syncs"); syncs > 0 {
		r.SyncMillis = grown("sync_nanos") / syncs / 1e6
	}
	if span <= 0 {
		return r
	}
	r.MessagesIn, r.MessagesOut = grown("records_appended")/span, grown("records_sent")/span
	r.BytesIn, r.BytesOut = grown("bytes_in")/span, grown("bytes_out")/span
	r.Requests, r.Acks, r.Syncs = grown("requests")/span, grown("messages_acked")/span, grown("syncs")/span
	r.CPU = grown("cpu_nanos") / span / 1e7
	return r
}
