package retention

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// newestKept is how many of the newest bytes a size limit always leaves. It matters only for a segment that is too large for
// the limit and cannot be divided.
func newestKept(limit int64) int64 { return limit / 2 }

// bounds is the limits of one round of retention; 0 = none.
type bounds struct {
	age  time.Duration
	size int64

	sparesNewest bool // a division is pending, so all messages that fit the size limit stay
}

func boundsOf(s *catalog.Settings) bounds {
	age, size := limits(s)
	return bounds{age: age, size: size}
}

func (b bounds) withoutAge() bounds {
	b.age = 0
	return b
}

// overdue returns the end and the size of the oldest segments that exceed the age or the size limit, which retention
// removes if nothing needs them. Only messages count toward the size limit, because the records of readers are pruned.
func (r *Service) overdue(b bounds) (storage.End, int64) {
	log, least := r.partLog.Storage, newestKept(b.size)
	if b.sparesNewest {
		least = b.size
	}
	if b.size == 0 {
		return log.Overdue(b.age, 0)
	}
	end, bytes := oversized(log, b.size, least)
	if old, oldBytes := log.Overdue(b.age, 0); old.Index > end.Index {
		return old, oldBytes
	}
	return end, bytes
}

// errTrimBlocked refuses a trim whose record could not be committed.
var errTrimBlocked = &protocol.Error{Code: protocol.NoSpace, Detail: "nothing was removed: " + clusterapi.ErrBlocked.Detail,
	Hint: "start the replicas that are down, free space on a follower, or delete a topic"}

// trimWithoutEffect returns the error for a trim to offset that frees nothing on a full disk, where the operator is
// trying to make room. A dry run tells the two causes apart: no whole segment lies before offset, or delayed messages
// keep those segments.
func (r *Service) trimWithoutEffect(offset uint64) error {
	front, err := r.partLog.Storage.Trim(offset, ^uint64(0), true) // true = a dry run
	if err != nil {
		return err
	}
	why, hint := fmt.Sprintf("offset %d lies in the first segment, which cannot be divided", offset), "trim to a later position or to the end"
	if front.Start > r.partLog.Storage.Start() {
		why, hint = "delayed messages in the first segment are still waiting", "cancel them, or trim or delete another topic"
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "the disk is full and the trim frees nothing: " + why, Hint: hint}
}
