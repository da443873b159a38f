package jobs

import (
	"bytes"
	"context"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// copySearchTimeout bounds the search for a copy in a busy topic.
const copySearchTimeout = 5 * time.Second

// findCopy searches for the copy that an atomic redrive made of a letter, because a transaction cannot record that
// address. The copy is the only message with the letter's content and the next count of redrives that was stored at
// about that time. It returns "" if it finds none, or several.
func findCopy(ctx context.Context, cl *client.Client, view *manage.Availability, fate LetterFate) string {
	ctx, cancel := context.WithTimeout(ctx, copySearchTimeout)
	defer cancel()
	// Read the letter, to compare its content.
	var letter *client.Record
	err := ReadAt(ctx, cl, fate.Letter.Topic, fate.Letter.Partition, []uint64{fate.Letter.Offset}, func(_ int, r *client.Record) error {
		if r != nil {
			letter = r.Clone()
		}
		return nil
	})
	if err != nil || letter == nil {
		return ""
	}
	partitions, err := view.Available(ctx, cl, fate.movedTo, nil)
	if err != nil {
		return ""
	}
	at, found := time.Unix(0, int64(fate.At)), ""
	// Search a narrow span first, which is cheap. The wide one allows for another node's clock.
	for _, margin := range []time.Duration{time.Second, clockSkew} {
		from, until := client.From(protocol.Since(at.Add(-margin))), client.Until(protocol.End)
		for _, n := range partitions {
			for r, err := range cl.Read(ctx, fate.movedTo, client.OfPartition(n), from, until, client.IncludeQueueOnly(), client.ReuseBuffers()) {
				if err != nil {
					return ""
				}
				if r.Time().Sub(at) > margin {
					break
				}
				if !isCopy(r, letter) {
					continue
				}
				// A second copy makes the answer ambiguous.
				if found != "" {
					return ""
				}
				found = protocol.Address{Topic: r.Topic, Partition: n, Offset: r.Offset}.String()
			}
		}
		if found != "" {
			break
		}
	}
	return found
}

// isCopy reports whether r has the key, value and original headers of letter, and a count of redrives that is one
// higher.
func isCopy(r, letter *client.Record) bool {
	if !bytes.Equal(r.Key, letter.Key) || !bytes.Equal(r.Value, letter.Value) {
		return false
	}
	_, own := jobwire.SplitDeadLetterHeaders(letter.Headers)
	own, before := jobwire.CutRedriven(own)
	headers, count := jobwire.CutRedriven(r.Headers)
	return count == before+1 && bytes.Equal(headers, own)
}
