package partition

import (
	"errors"

	"github.com/millrace-mq/millrace/internal/message/recordtime"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// timesBudget is the bytes of records after which a page of RECORD_TIMES ends.
const timesBudget = 8 << 20

// RecordTimes executes RECORD_TIMES.
//
// Errors: those of storage.FrameReader.Offset. Damage is not skipped, because a search would then miss records.
func RecordTimes(p *Partition, m *recordtime.Request) (*recordtime.Page, error) {
	log, err := p.served.Ready()
	if err != nil {
		return nil, err
	}
	reader := log.FrameReader()
	defer reader.Close()
	page := &recordtime.Page{Next: max(m.From, p.Start())}
	for read := 0; page.Next < m.To && read < timesBudget; {
		if next := p.skipAborted(page.Next); next > page.Next {
			page.Next = next
			continue
		}
		frame, err := reader.Offset(page.Next)
		if gap, ok := errors.AsType[*storage.GapError](err); ok {
			page.Next = gap.Next
			continue
		} else if err != nil {
			return nil, err
		}
		it := protocol.Records(frame)
		for r := &it.Record; it.Next() && r.Offset < m.To; {
			if len(page.Items) == recordtime.MaxItems {
				page.Next = r.Offset
				return page, nil
			}
			if r.Offset >= page.Next {
				millis, _, _ := recordtime.Of(r)
				page.Items = append(page.Items, recordtime.Item{Offset: r.Offset, Millis: millis})
				read += len(r.Key) + len(r.Headers) + len(r.Value)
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
