package retention

import (
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/storage"
)

// PreviewChange tells an operator what a change of the topic's settings would remove from the log and its archive,
// without changing anything. The log's limits count only if the change makes them stricter, since the rest would be
// removed anyway. Held warns that something may keep some of those messages for longer.
func (r *Service) PreviewChange(changes protocol.TopicSettings) (removal settingrules.Removal, err error) {
	log, err := r.partLog.Ready()
	if err != nil {
		return removal, err
	}
	before := r.partLog.Topic.Settings().List()
	after, err := catalog.SettingsOf(changes, before)
	if err != nil {
		return removal, err
	}
	var age time.Duration
	var size int64
	if settingrules.StricterAfter(before, changes).Retention {
		age, size = limits(&after)
	}
	start := r.partLog.Start()
	excess, err := log.Excess(age, size, r.partLog.LogOptions(&after))
	if err != nil {
		return removal, r.partLog.At(err)
	}
	removal.ArchiveMessages = excess.ArchiveOffsets
	removal.ArchiveBytes = uint64(excess.ArchiveBytes)
	removal.Archives = after.Archive
	archiveHasGaps := log.Gaps() > log.History().Start() || r.tracker.InUse()
	removal.Gaps = excess.ArchiveOffsets > 0 && archiveHasGaps
	if excess.Start <= start {
		return removal, nil
	}
	messages, exact, _ := r.reader.CountBetween(start, excess.Start, countBudget) // after an error it is an upper bound
	removal.Messages = messages
	removal.Gaps = removal.Gaps || !exact
	removal.Bytes = uint64(excess.Bytes)
	// No queue holds back what exceeds the size limit.
	bySize := storage.Excess{}
	if size != 0 {
		if bySize, err = log.Excess(0, size, r.partLog.LogOptions(&after)); err != nil {
			return removal, r.partLog.At(err)
		}
	}
	removal.Held, err = r.mayHoldBefore(excess.Start, &after, bySize.Start < excess.Start)
	return removal, err
}

// mayHoldBefore reports, for a preview, whether retention under the settings s might be kept from removing all messages
// before an offset. The possible causes are an open transaction, a clock that cannot be trusted, a queue that keeps its
// jobs, and a waiting delayed message. byAge says that some of the messages exceed only the age limit.
func (r *Service) mayHoldBefore(offset uint64, s *catalog.Settings, byAge bool) (bool, error) {
	if r.tracker.Stable().Offset < offset || r.partLog.Storage.ClockAhead() {
		return true, nil
	}
	st, err := r.host.Open()
	if err != nil {
		return false, err
	}
	defer st.Unlock()
	for q := range st.Queues() {
		keepsUnsettled := s.Policy == protocol.RetainInterest || q.needsLetters()
		if byAge && q.Retains() || keepsUnsettled && q.OldestNeeded() < offset { // retain also keeps jobs that have ended
			return true, nil
		}
	}
	index, _, err := st.IndexOf(offset)
	return st.Delays().Oldest() < index, err
}
