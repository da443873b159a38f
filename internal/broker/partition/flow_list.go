package partition

import (
	"cmp"
	"context"
	"slices"

	"github.com/millrace-mq/millrace/broker/schedule"
	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// listedTogether is how many jobs ListFlows copies while it holds state.mu.
	listedTogether = 4096
	// maxListedType bounds flow.Open.Type in bytes.
	maxListedType = 200
)

// ListFlows returns the flows after a cursor that have unfinished steps in a queue, the oldest first. No table of flows
// exists, so it groups the unfinished steps by their origins. A step that continues meanwhile may count twice.
//
// Bounds: it reads the queue's backlog and the delayed messages, without state.mu. Errors: those of LookUpJobs.
func ListFlows(ctx context.Context, p *Partition, queue string, after flow.Cursor, limit int) (flow.Page, error) {
	log, err := p.readyForLookups(ctx, queue)
	if err != nil {
		return flow.Page{}, err
	}
	l := flowLister{search: jobSearch{part: p, log: log, queue: queue}, records: logread.Cursor{Reader: log.FrameReader()},
		after: after, limit: min(max(limit, 1), flow.MaxPage)}
	defer l.records.Reader.Close()
	_, q, err := l.search.lockQueue()
	if err != nil {
		return flow.Page{}, err
	}
	l.search.generation = q.generation
	hasSteps, parents := p.transactions.used(), q.batches.Parents()
	p.unlockState()
	if !hasSteps {
		return flow.Page{}, nil
	}
	if err := l.addBatches(ctx, parents); err != nil {
		return flow.Page{}, err
	}
	if err := l.addJobs(ctx); err != nil {
		return flow.Page{}, err
	}
	err = l.addDelayed(ctx)
	return l.page, err
}

// flowLister is one call of ListFlows.
type flowLister struct {
	search  jobSearch // names the queue
	records logread.Cursor
	after   flow.Cursor
	limit   int
	page    flow.Page
}

func (l *flowLister) add(steps flow.Open, headers protocol.Headers) {
	if steps.Cursor().Compare(l.after) <= 0 {
		return
	}
	name, _ := headers.Get(jobwire.TypeHeader)
	steps.Type = string(jobwire.Prefix(name, maxListedType))
	l.page.Add(steps, l.limit)
}

// addBatches takes the origins from the callbacks, because retention may have removed the jobs that returned them.
func (l *flowLister) addBatches(ctx context.Context, parents []uint64) error {
	p := l.search.part
	slices.Sort(parents)
	for _, parent := range parents {
		_, q, err := l.search.lockQueue()
		if err != nil {
			return err
		}
		var callback protocol.Frame
		if b := q.batches.Of(parent); b != nil {
			callback = b.Callback
		}
		p.unlockState()
		if len(callback) == 0 {
			continue
		}
		records := protocol.Records(callback)
		records.Next()
		origin := l.originOf(records.Record.Headers)
		l.add(flow.Open{Origin: origin, Batches: 1, Offset: parent}, l.records.At(parent).Headers)
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// originOf returns the origin of a step. Release 0.6.0 stored none, so such a flow is listed first, under the step's parent.
func (l *flowLister) originOf(step protocol.Headers) flow.Origin {
	if origin, has := flow.OriginOf(step); has {
		return origin
	}
	text, _ := step.Get(flow.HeaderParent)
	parent, _ := protocol.ParseAddress(string(text)) // the broker has checked it
	return flow.Origin{First: parent, TopicID: l.search.part.topic.ID(), Depth: 1}
}

func (l *flowLister) addJobs(ctx context.Context) error {
	p := l.search.part
	var jobs []protocol.PeekItem
	for from := uint64(0); from != protocol.NoStop && ctx.Err() == nil; {
		_, q, err := l.search.lockQueue()
		if err != nil {
			return err
		}
		q.extend(p.Stable().Offset)
		jobs, from = q.machine.Peek(protocol.StateAny, from, listedTogether, jobs[:0])
		p.unlockState()
		for _, job := range jobs {
			record := l.records.At(job.Offset)
			if logread.IsDiskFailure(l.records.Err) {
				return p.served.At(l.records.Err)
			}
			if _, hasParent := record.Headers.Get(flow.HeaderParent); hasParent && l.records.MayBeStep(&record) {
				l.add(flow.Open{Origin: l.originOf(record.Headers), Jobs: 1, Offset: job.Offset}, record.Headers)
			}
		}
	}
	return ctx.Err()
}

func (l *flowLister) addDelayed(ctx context.Context) error {
	var failed error
	err := l.search.part.delays.EachTicket(ctx, 0, func(t schedule.Ticket) bool {
		f, err := logread.Scheduled(l.records.Reader, t)
		if logread.IsDiskFailure(err) && !logread.IsMissingFrame(err) {
			failed = l.search.part.served.At(err)
		}
		if err != nil {
			return failed == nil
		}
		prelude := f.Prelude()
		if generation, addressed := flow.Addressee(&prelude); addressed && generation != l.search.generation {
			return true
		}
		if step, isStep := logread.DelayedStep(f); isStep {
			l.add(flow.Open{Origin: l.originOf(step.Headers), Delayed: 1, Offset: protocol.NoStop, Ticket: t.Index}, step.Headers)
		}
		return true
	})
	return cmp.Or(err, failed)
}
