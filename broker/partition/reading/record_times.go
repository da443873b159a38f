package reading

import (
	"errors"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/storage"
)

// timesBudget is the bytes of records after which a page of RECORD_TIMES ends.
const timesBudget = 8 << 20

// RecordTimes serves RECORD_TIMES: it returns one page of offsets with their Kafka timestamps, which producers set, so
// that the gateway can search by them. Aborted and compacted messages are left out. A page ends after timesBudget bytes
// or kafkawire.MaxRecordTimes items, and Next says where to continue.
//
// Errors: those of storage.FrameReader.Offset. Damage is not skipped, because a search would then miss records.
func (r *Reader) RecordTimes(m *kafkawire.RecordTimesRequest) (*kafkawire.RecordTimesPage, error) {
	log, err := r.Log.Ready()
	if err != nil {
		return nil, err
	}
	frames := log.FrameReader()
	defer frames.Close()
	page := &kafkawire.RecordTimesPage{Next: max(m.From, r.Log.Start())}
	for read := 0; page.Next < m.To && read < timesBudget; {
		if next := r.Tracker.SkipAborted(page.Next); next > page.Next {
			page.Next = next
			continue
		}
		frame, err := frames.Offset(page.Next)
		if gap, ok := errors.AsType[*storage.GapError](err); ok {
			page.Next = gap.Next
			continue
		} else if err != nil {
			return nil, err
		}
		it := protocol.Records(frame)
		for record := &it.Record; it.Next() && record.Offset < m.To; {
			if len(page.Items) == kafkawire.MaxRecordTimes {
				page.Next = record.Offset
				return page, nil
			}
			if record.Offset >= page.Next {
				millis, _, _ := kafkawire.TimestampOf(record)
				page.Items = append(page.Items, kafkawire.RecordTime{Offset: record.Offset, Millis: millis})
				read += len(record.Key) + len(record.Headers) + len(record.Value)
			}
		}
		if err := it.Err(); err != nil {
			return nil, err
		}
		_, page.Next = frame.Span()
	}
	page.Next = min(page.Next, m.To)
	return page, nil
}
