package bench

import (
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/protocol"
)

// QueueReport has the details of a queue run.
type QueueReport struct {
	Workers  int           `json:"workers"`
	Prefetch int           `json:"prefetch"`          // messages a worker may hold unsettled
	Ack      string        `json:"ack"`               // one: a request for each message; batch: acks are batched
	Live     bool          `json:"live"`              // published while workers worked
	Account  *QueueAccount `json:"account,omitempty"` // the broker's, at the end; missing where the run was cut short
}

// QueueAccount holds the broker's message counts of a subscription; the names are those of subs show.
type QueueAccount struct {
	Accepted uint64 `json:"accepted"`
	Ready    uint64 `json:"ready"`
	Leased   uint64 `json:"leased"`
	Retrying uint64 `json:"retrying"`
	Acked    uint64 `json:"acked"`
	Dead     uint64 `json:"dead"`
	Expired  uint64 `json:"expired"`
}

func newQueueAccount(c protocol.QueueCounts) *QueueAccount {
	return &QueueAccount{Accepted: c.Accepted, Ready: c.Ready, Leased: c.Leased, Retrying: c.Retrying, Acked: c.Acked, Dead: c.Dead, Expired: c.Expired}
}

// DelayReport has the details of a run of delayed messages.
type DelayReport struct {
	DelaySeconds    float64 `json:"delay_seconds"`      // from the first schedule to the first due time
	SpreadSeconds   float64 `json:"spread_seconds"`     // from the first due time to the last
	By              string  `json:"by"`                 // queue or stream
	ScheduleSeconds float64 `json:"schedule_seconds"`   // until all were acknowledged as scheduled
	ScheduleRate    float64 `json:"schedule_rate"`      // messages per second
	SentLate        uint64  `json:"sent_late"`          // were due before they were given to the broker, so they were not delayed
	OutOfDueOrder   uint64  `json:"out_of_due_order"`   // arrived after one that was due later
	Early           uint64  `json:"early"`              // came before they were due
	EarliestUS      float64 `json:"earliest_us"`        // by how much the earliest was early; 0 = none was
	WaitingAtTheEnd uint64  `json:"waiting_at_the_end"` // that the broker still held back
}

// BurstReport compares the latency of live messages before and during a burst of delayed ones.
type BurstReport struct {
	LiveRate float64       `json:"live_rate"` // messages per second asked for
	Before   gauge.Latency `json:"live_before_us"`
	During   gauge.Latency `json:"live_during_us"`
	NBefore  uint64        `json:"live_before_messages"`
	NDuring  uint64        `json:"live_during_messages"`
	Ratio    float64       `json:"live_p99_ratio"` // during / before; 0 where one of them is missing
	Seconds  float64       `json:"burst_seconds"`  // from due to the last one received; with Alone: to the last one in the stream
	Alone    bool          `json:"burst_alone"`    // no consumer received them meanwhile
}

// PendingReport is the cost of many messages that are due far in the future.
type PendingReport struct {
	Before      int64   `json:"rss_before_bytes"`
	After       int64   `json:"rss_after_bytes"`
	PerMessage  float64 `json:"rss_per_message_bytes"`
	Restarted   float64 `json:"rss_per_message_restarted_bytes"` // of the process that started after a clean stop
	StopSeconds float64 `json:"stop_seconds"`                    // of the clean stop
	AfterStop   float64 `json:"ready_after_stop_seconds"`        // from the start of the process to its readiness
	AfterKill   float64 `json:"ready_after_kill_seconds"`
	StoppedRSS  int64   `json:"rss_after_stop_bytes"` // of the new process
	KilledRSS   int64   `json:"rss_after_kill_bytes"`
}

// particularText formats the scenario-specific results.
func (r *Report) particularText(w io.Writer) {
	if q := r.Queue; q != nil && q.Account != nil {
		a := q.Account
		fmt.Fprintf(w, "account    %d accepted, %d ready, %d leased, %d retrying, %d acked, %d dead, %d expired\n",
			a.Accepted, a.Ready, a.Leased, a.Retrying, a.Acked, a.Dead, a.Expired)
	}
	if d := r.Delay; d != nil {
		fmt.Fprintf(w, "schedule   %s msg/s, %s in total", gauge.CountText(d.ScheduleRate), secondsText(d.ScheduleSeconds))
		if r.Pending == nil {
			fmt.Fprintf(w, "; %d early, %d after one that was due later", d.Early, d.OutOfDueOrder)
		}
		if d.SentLate > 0 {
			fmt.Fprintf(w, "; %d were due before they were sent: a longer delay is needed", d.SentLate)
		}
		fmt.Fprintln(w)
	}
	if b := r.Burst; b != nil {
		end := "received"
		if b.Alone {
			end = "in the stream"
		}
		fmt.Fprintf(w, "burst      %s within %s; live p99 during it is %.2f times the baseline (%d and %d messages)\n", end, secondsText(b.Seconds), b.Ratio, b.NDuring, b.NBefore)
	}
	if p := r.Pending; p != nil {
		fmt.Fprintf(w, "pending    %s before, %s after: %.0f B per message; %.0f B after a restart (%s)\n",
			gauge.SizeText(p.Before), gauge.SizeText(p.After), p.PerMessage, p.Restarted, gauge.SizeText(p.StoppedRSS))
		fmt.Fprintf(w, "restart    ready %s after a kill, %s after a clean stop, which took %s\n",
			secondsText(p.AfterKill), secondsText(p.AfterStop), secondsText(p.StopSeconds))
	}
}

func secondsText(s float64) string { return gauge.MicrosText(s * 1e6) }

func microsOf(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
