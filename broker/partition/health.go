package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// Finding describes a problem of a topic or partition for the health report. If the partition cannot be served at all,
// or holds data of a newer version, it adds advice for the operator; see Remedy.
func Finding(kind health.Kind, topic string, partition uint32, reason error) health.Finding {
	if at, ok := reason.(*code.PlaceError); ok { // the finding names the place itself
		reason = at.Err
	}
	f := health.Finding{Kind: kind, Topic: topic, Partition: partition, Reason: reason}
	if kind == health.Unserved || kind == health.Unavailable || errors.Is(reason, sealed.ErrNewer) {
		f.Advice = Remedy(reason)
	}
	return f
}

// Remedy returns advice for an operator when a topic or partition cannot be opened for that reason. It returns "" for
// damaged or missing files, where the usual repair or rebuild applies, and for errors that it does not know.
func Remedy(reason error) string {
	_, system := errors.AsType[syscall.Errno](reason)
	_, corrupt := errors.AsType[*storage.CorruptError](reason)
	switch {
	case errors.Is(reason, sealed.ErrNewer):
		return "run the version that wrote the data"
	case corrupt, errors.Is(reason, fs.ErrNotExist):
		return ""
	case system, errors.Is(reason, storage.ErrNoSpace):
		return "correct that error of the disk, the permissions or the limits, then restart the broker"
	case errors.Is(reason, errRecord):
		return "run the version that wrote the record; otherwise delete the topic, and restore it from a backup"
	}
	return ""
}

// AppendFindings adds the partition's problems to the health report in list: a log that is unavailable, failed,
// read-only or damaged, transaction messages that cannot be delivered, and a state that cannot be rebuilt. It does not
// take the state's lock, so that a health check does not hang with the partition.
func (p *Core) AppendFindings(list []health.Finding) []health.Finding {
	add := func(kind health.Kind, reason error) {
		list = append(list, Finding(kind, p.topic.Name(), p.number, reason))
	}
	log, err := p.partLog.Ready()
	if err != nil {
		// Any other error means that the partition is being deleted or closed, which is not a problem.
		if errors.Is(err, code.ErrUnavailable) {
			add(health.Unavailable, err)
		}
		return list
	}
	switch state, err := log.State(); state {
	case protocol.PartitionFailed:
		add(health.Failed, err)
	case protocol.PartitionReadOnly:
		add(health.ReadOnly, err)
	}
	if err := p.transactions.Stuck(); err != nil {
		add(health.Undelivered, err)
	}
	if n := log.Damaged(); n > 0 {
		add(health.Damaged, fmt.Errorf("damaged ranges: %d", n))
	} else if broken := p.stateBroken.Load(); broken != nil && *broken != nil {
		add(health.Damaged, fmt.Errorf("its queues and delayed messages cannot be rebuilt: %w", *broken))
	}
	return list
}
