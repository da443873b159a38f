package backup

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/internal/memlimit"
)

// followMetrics are those of a continuous backup.
type followMetrics struct {
	newest, verified, fullCopy, damaged atomic.Int64 // seconds since 1970
	fullEvery                           atomic.Int64 // seconds
	missing, kept, bytes, failures      atomic.Int64
	behind, pruneFailing                atomic.Int64 // 0 or 1

	log *logqueue.Queue // may be nil
}

func setTime(metric *atomic.Int64, t time.Time) { metric.Store(max(0, t.Unix())) }

// setFlag sets a metric to 1 or 0, and reports whether that changed it, so that a caller can log each change only once.
func setFlag(metric *atomic.Int64, on bool) (changed bool) {
	if on {
		return metric.CompareAndSwap(0, 1)
	}
	return metric.CompareAndSwap(1, 0)
}

// noteDamage records that the current chain was found damaged. The times of its newest points are reset to 0, because
// monitoring must not count on points that may not be restorable.
func (m *followMetrics) noteDamage(now time.Time) {
	m.newest.Store(0)
	m.verified.Store(0)
	m.fullCopy.Store(0)
	setTime(&m.damaged, now)
}

// ServeHTTP answers in the text format of Prometheus.
func (m *followMetrics) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	write := func(name, kind string, value uint64, help string) {
		fmt.Fprintf(w, "# HELP %[1]s %[2]s\n# TYPE %[1]s %[3]s\n%[1]s %[4]d\n", name, help, kind, value)
	}
	show := func(name, kind string, value *atomic.Int64, help string) {
		write(name, kind, uint64(value.Load()), help)
	}
	show("millrace_backup_newest_point_timestamp_seconds", "gauge", &m.newest, "Time of the newest complete point; 0 if there is none.")
	show("millrace_backup_verified_point_timestamp_seconds", "gauge", &m.verified, "Time of the newest complete point that has been read back; 0 if there is none.")
	show("millrace_backup_full_copy_timestamp_seconds", "gauge", &m.fullCopy, "Time of the newest full copy that has been read back; 0 if there is none.")
	show("millrace_backup_full_copy_interval_seconds", "gauge", &m.fullEvery, "The value of --full-every.")
	show("millrace_backup_store_damage_timestamp_seconds", "gauge", &m.damaged, "When this process last found damage in the current chain; 0 if it has not.")
	show("millrace_backup_missing_topics", "gauge", &m.missing, "Topics that the newest point lacks.")
	show("millrace_backup_kept_chains", "gauge", &m.kept, "Chains that are never pruned, because the source no longer continues their history.")
	show("millrace_backup_behind", "gauge", &m.behind, "1 while storing a point takes much longer than --every.")
	show("millrace_backup_prune_failing", "gauge", &m.pruneFailing, "1 if the last attempt to delete old chains failed.")
	show("millrace_backup_copied_bytes_total", "counter", &m.bytes, "Bytes of logs and checkpoints that were copied.")
	show("millrace_backup_failures_total", "counter", &m.failures, "Rounds that failed or were partial, and failures to delete old chains.")
	log := m.log.Status()
	write("millrace_backup_log_blocked", "gauge", bit.Of[uint64](log.Err != nil), "1 while the log is blocked or closed.")
	write("millrace_backup_log_dropped_lines_total", "counter", log.Dropped, "Lines that were dropped because the log did not accept them.")
	write("millrace_backup_memory_resident_bytes", "gauge", memlimit.Resident(), "Resident memory without mapped files; 0 if it is unknown.")
	write("millrace_backup_memory_capacity_bytes", "gauge", memlimit.Available(), "Memory of the container or machine; 0 if it is unknown.")
}
