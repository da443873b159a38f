package partlog

import (
	"errors"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/storage"
)

// Damaged is the number of known damaged ranges.
func (l *Log) Damaged() int {
	if l.Storage == nil {
		return 0
	}
	return l.Storage.Damaged()
}

// OtherCopies returns how many other replicas could serve what is damaged here; see
// clusterapi.ReplicaWriter.OtherCopies. A standalone partition has none.
func (l *Log) OtherCopies() int {
	if w, ok := l.writer.(clusterapi.ReplicaWriter); ok {
		return w.OtherCopies()
	}
	return 0
}

// Recoverable reports whether err is damage to a frame that another replica may hold intact. A damaged replica counts,
// because its damage may be in other frames.
func (l *Log) Recoverable(err error) bool {
	if _, corrupt := errors.AsType[*storage.CorruptError](err); !corrupt {
		return false
	}
	return l.OtherCopies() > 0
}

// HandOverFor asks for another replica to lead if err is damage that the other may not have, and reports whether it
// did. The caller must then leave its work pending, for the next leader.
func (l *Log) HandOverFor(err error) bool {
	if !l.Recoverable(err) {
		return false
	}
	l.writer.(clusterapi.ReplicaWriter).ReadFailed(err)
	return true
}

// HandOverUnlessLost asks for another replica to lead if reading the message at offset failed with damage, and reports
// whether it did. Unlike HandOverFor, it does not once the message is known to be lost on all replicas. It is for work
// that no operator can skip, such as a pending dead letter, which would otherwise pass the leadership around forever.
func (l *Log) HandOverUnlessLost(offset uint64, err error) bool {
	return l.Recoverable(err) && !l.writer.(clusterapi.ReplicaWriter).MessageLost(offset) && l.HandOverFor(err)
}

// NeedsIntactLog reports whether a replay of the log after index must fail at damage instead of skipping it. It must
// while another replica may have those records intact, so that the other can lead and nothing is lost.
func (l *Log) NeedsIntactLog(index uint64) bool {
	return l.OtherCopies() > 0 && !l.writer.(clusterapi.ReplicaWriter).DamageLost(index)
}
