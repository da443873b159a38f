package queue

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

const (
	// reportPause is the time between two reports of a job's progress.
	reportPause = time.Second
	// reportRepeat is when an unchanged text is sent again, because a new leader does not have it.
	reportRepeat = 5 * time.Second
)

// report is the progress of a delivery. It is guarded by the consumer's mu.
type report struct {
	text, sent string
	sentAt     int64 // ns of the client's clock
}

// Report sets the progress of the delivery. It is sent in the background, for as long as the delivery is held.
func (d *Delivery) Report(text string) {
	text = flow.ProgressPrefix + string(jobwire.Prefix([]byte(text), flow.MaxProgress))
	d.from.mu.Lock()
	defer d.from.mu.Unlock()
	if d.report == nil {
		d.report = new(report)
		go d.sendReport()
	}
	d.report.text = text
}

// sendReport sends the job's progress text if it has changed or is due to be repeated, and schedules itself again until
// the delivery ends. The text travels in a lease extension, which asks for exactly the time that is left, so the
// deadline stays as it is.
func (d *Delivery) sendReport() {
	c := d.from
	c.mu.Lock()
	r, now := d.report, c.now()
	if d.freed || c.closed {
		c.mu.Unlock()
		return
	}
	due := r.text != r.sent || now-r.sentAt >= int64(reportRepeat)
	left := d.deadline - now
	var answered chan error
	if due && left > 0 && !d.expired && c.checkSettle(d, protocol.SettleExtend) == nil {
		answered, r.sent, r.sentAt = make(chan error, 1), r.text, now
		c.extend(d, millisOf(left), r.text, answered)
	}
	c.mu.Unlock()
	if answered != nil {
		c.send()
		<-answered // a lost lease cancels the handler, and any other failure is made up for by the next report
	}
	time.AfterFunc(reportPause, d.sendReport)
}
