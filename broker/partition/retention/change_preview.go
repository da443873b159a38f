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
	e, err := r.excessAfter(changes)
	if err != nil {
		return removal, err
	}
	log, start := r.partLog.Storage, r.partLog.Start()
	removal.ArchiveMessages = e.ArchiveOffsets
	removal.ArchiveBytes = uint64(e.ArchiveBytes)
	removal.Archives = e.settings.Archive
	archiveHasGaps := log.Gaps() > log.History().Start() || r.tracker.InUse()
	removal.Gaps = e.ArchiveOffsets > 0 && archiveHasGaps
	if e.Start <= start {
		return removal, nil
	}
	messages, exact, _ := r.reader.CountBetween(start, e.Start, countBudget) // after an error it is an upper bound
	removal.Messages = messages
	removal.Gaps = removal.Gaps || !exact
	removal.Bytes = uint64(e.Bytes)
	removal.Held, err = r.mayHoldBefore(e.Start, &e.settings, e.bySize < e.Start)
	return removal, err
}

// excess is what exceeds the limits of some settings.
type excess struct {
	storage.Excess
	settings catalog.Settings
	bySize   uint64 // the offset before which messages exceed the size limit, so that no queue's retain keeps them
}

// excessAfter returns what exceeds the limits after a change of the topic's settings.
func (r *Service) excessAfter(changes protocol.TopicSettings) (e excess, err error) {
	log, err := r.partLog.Ready()
	if err != nil {
		return e, err
	}
	before := r.partLog.Topic.Settings().List()
	if e.settings, err = catalog.SettingsOf(changes, before); err != nil {
		return e, err
	}
	var age time.Duration
	var size int64
	if settingrules.StricterAfter(before, changes).Retention {
		age, size = limits(&e.settings)
	}
	options := r.partLog.LogOptions(&e.settings)
	if e.Excess, err = log.Excess(age, size, options); err != nil {
		return e, r.partLog.At(err)
	}
	if size == 0 {
		return e, nil
	}
	bySize, err := log.Excess(0, size, options)
	if err != nil {
		return e, r.partLog.At(err)
	}
	e.bySize = bySize.Start
	return e, nil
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
