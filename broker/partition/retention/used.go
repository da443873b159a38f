package retention

import (
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Used is how close a queue's oldest unsettled message is to each retention limit. Retention may remove the
// message from 1 on. A limit that cannot remove it has 0.
type Used struct{ Age, Size float64 }

// EachUsed calls f for each queue that has an unsettled message which retention can remove. It calls wait
// instead of blocking on the state's lock, and does nothing if wait gives up.
func (r *Service) EachUsed(wait func() bool, f func(subscription string, used Used)) {
	s := r.partLog.Topic.Settings()
	log, err := r.partLog.Ready()
	if err != nil || s.Cleanup&protocol.CleanupDelete == 0 || s.Policy == protocol.RetainInterest {
		return
	}
	st, ok := r.host.TryLock(wait)
	if !ok {
		return
	}
	defer st.Unlock()
	if st.Broken() != nil {
		return
	}
	for q := range st.Queues() {
		if floor := max(q.Machine.Floor(), r.partLog.Start()); floor < log.Visible().Offset {
			used := Used{Size: r.sizeUsed(floor, s)}
			if !q.Retains() {
				used.Age = ageUsed(log, floor, s.Retention, r.partLog.Node.Now())
			}
			f(q.Spec.Name, used)
		}
	}
}

// ageUsed returns the age of the message at offset as a fraction of limit, or 0 if either is unknown.
func ageUsed(log *storage.Log, offset uint64, limit time.Duration, now int64) float64 {
	if limit == 0 {
		return 0
	}
	since := logread.AppendedAt(log, offset)
	if since == 0 {
		return 0
	}
	return float64(max(0, now-since)) / float64(limit)
}

// sizeUsed returns how close the size limit is to removing the message at offset, as a fraction that reaches 1 when it
// may. That depends on the bytes after the message, and on whether its segment would be divided or removed whole.
func (r *Service) sizeUsed(offset uint64, s *catalog.Settings) float64 {
	limit := s.RetentionBytes
	if limit == 0 {
		return 0
	}
	segment, later := publishedAround(r.partLog.Storage, offset)
	if around := r.segmentOf(offset); segment > clusterapi.RollBytes(s) && offset < around.End.Offset {
		shareFromOffset := float64(around.End.Offset-offset) / float64(around.End.Offset-around.Base)
		return (shareFromOffset*float64(segment) + float64(later)) / float64(limit)
	}
	return min(float64(segment+later)/float64(limit), float64(later)/float64(max(1, newestKept(limit))))
}
