package backup

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"time"
)

// followMetrics are those of a continuous backup.
type followMetrics struct{ newest, missing, bytes, failures atomic.Int64 }

func (m *followMetrics) setNewest(cut time.Time) { m.newest.Store(max(0, cut.Unix())) }

// ServeHTTP answers in the text format of Prometheus.
func (m *followMetrics) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	show := func(name, kind string, value *atomic.Int64, help string) {
		fmt.Fprintf(w, "# HELP %[1]s %[2]s\n# TYPE %[1]s %[3]s\n%[1]s %[4]d\n", name, help, kind, value.Load())
	}
	show("millrace_backup_newest_point_timestamp_seconds", "gauge", &m.newest, "Time of the newest complete point; 0 if there is none.")
	show("millrace_backup_missing_topics", "gauge", &m.missing, "Topics that the newest point lacks.")
	show("millrace_backup_copied_bytes_total", "counter", &m.bytes, "Bytes of logs and checkpoints that were copied.")
	show("millrace_backup_failures_total", "counter", &m.failures, "Rounds that failed or were partial, and failures to delete old chains.")
}
