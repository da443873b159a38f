// Package metrics defines the broker's metrics, the meters that collect them, and their Prometheus text format.
//
//	appends, flushes, requests ─▶ Meters ──┐
//	STATS, topics, groups, process ────────┴─▶ Writer ─▶ text        one Family for each name
//
// Families is the only definition of each metric's name, type, labels and help. The exported text, docs/reference/metrics.md
// and the tests of the dashboard and alerts are derived from it.
//
// The package is pure: it knows no clock, no file and no socket.
//
// Metrics are totals by default, because series for every topic make a scrape expensive. There is no series for "other"
// topics: it would shrink when a topic got its own, which Prometheus takes for a restart.
package metrics
