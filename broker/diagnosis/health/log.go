package health

import (
	"fmt"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/logqueue"
	"github.com/millrace-mq/millrace/protocol"
)

// LogStatus is the condition of the process's log, and of the audit records that wait for it.
type LogStatus struct {
	logqueue.Status
	SpoolBytes int64  // of the audit records that wait in the data directory
	SpoolErr   error  // why records cannot be kept there, or read back
	AuditLost  uint64 // records that neither the log nor the data directory took
}

// LogSource connects a broker to the log of its process. The zero value, as in an embedded broker, reports no trouble.
type LogSource struct {
	status atomic.Pointer[func() LogStatus]
}

// Set installs a function that never blocks.
func (s *LogSource) Set(status func() LogStatus) { s.status.Store(&status) }

// Status returns the condition of the log.
func (s *LogSource) Status() LogStatus {
	if status := s.status.Load(); status != nil {
		return (*status)()
	}
	return LogStatus{}
}

// Stats returns what STATS says about the log.
func (s LogStatus) Stats() []protocol.Stat {
	return []protocol.Stat{
		{Name: "log_blocked", Value: bit.Of[uint64](s.Err != nil)},
		{Name: "log_dropped_lines", Value: s.Dropped},
		{Name: "audit_spool_bytes", Value: uint64(s.SpoolBytes)},
		{Name: "audit_lost", Value: s.AuditLost},
	}
}

// problems describes the failures of the broker's own log output and of the file that buffers audit records.
func (s LogStatus) problems() (list []string) {
	if s.Err != nil {
		list = append(list, fmt.Sprintf("the log does not accept lines (%v), with %s dropped so far; check what reads standard error, and read the latest lines with millrace debug log",
			s.Err, display.Count(s.Dropped, "line")))
	}
	if s.SpoolErr != nil {
		list = append(list, fmt.Sprintf("the file of audit records that wait for the log has failed (%v), with %s lost so far; check the disk and what reads standard error",
			s.SpoolErr, display.Count(s.AuditLost, "record")))
	}
	return list
}
