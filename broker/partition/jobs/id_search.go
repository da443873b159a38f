package jobs

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/broker/partition/log/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/storage"
)

// A search for IDs reads this much of a queue's backlog, and as much of the delayed messages, oldest first.
const (
	searchFrames = 20_000
	searchBytes  = logread.SearchBytes
)

// nearBytes replaces searchBytes in the first search around the time of an ID, which asks all partitions of a topic.
const nearBytes = 256 << 10

// idSearch finds jobs whose IDs the topic no longer remembers: unfinished ones, and those whose ID has a time.
type idSearch struct {
	jobSearch
	reader  *storage.FrameReader
	missing map[string]bool
	found   map[string]jobwire.Selector

	frames, bytes int // read so far
}

// searchIDs finds the jobs of a request whose IDs the topic no longer remembers, and returns their positions by ID. It
// searches the log around the time that an ID contains, and among the unfinished jobs, as far as the request allows.
func (x *Finder) searchIDs(ctx context.Context, queue OpenedQueue, m *jobwire.Lookups) (map[string]jobwire.Selector, error) {
	s := idSearch{jobSearch: x.search(queue), missing: map[string]bool{}, found: map[string]jobwire.Selector{}}
	q, err := s.queue.Lock()
	if err != nil {
		return nil, err
	}
	floor := q.Machine.Floor()
	for _, job := range m.Jobs {
		s.id = job.ID
		// A job is missing if it is named by an ID that the topic's table cannot resolve.
		if job.ByID() && job.ID != "" && s.resolveID(q) != nil {
			s.missing[job.ID] = true
		}
	}
	q.Unlock()
	if err := s.searchByTime(ctx, m, jobwire.UniqueID); err != nil {
		return nil, err
	}
	if m.Search.Has(jobwire.ForgottenIDs) {
		if err := s.searchUnfinished(ctx, floor); err != nil {
			return nil, err
		}
	}
	// This search comes last. If several jobs have had the ID, its time leads only to the first of them.
	if m.Search.Has(jobwire.TimedIDs) {
		err = s.searchByTime(ctx, m, jobwire.TimedID)
	}
	return s.found, err
}

// searchByTime looks for those missing IDs that are of the kind wanted. Such an ID contains the time at which it was
// made, so the log is searched around that time. With jobwire.NearbyIDs it reads much less, because the client is
// asking every partition of the topic.
func (s *idSearch) searchByTime(ctx context.Context, m *jobwire.Lookups, wanted jobwire.IDKind) error {
	limit := searchBytes
	if m.Search.Has(jobwire.NearbyIDs) {
		limit = int(min(nearBytes, s.log.Node.Scaled(searchBytes)))
	}
	for _, job := range m.Jobs {
		if kind, at := jobwire.ParseID(job.ID); kind == wanted && s.missing[job.ID] {
			if err := s.searchNear(ctx, job.ID, at, limit); err != nil {
				return s.log.At(err)
			}
		}
	}
	return nil
}

// searchUnfinished looks for the missing IDs among the delayed messages, and in the backlog from floor on. Each of the
// two searches has its own limit on what it reads, so that many delayed messages cannot hide a job in the backlog.
func (s *idSearch) searchUnfinished(ctx context.Context, floor uint64) error {
	if len(s.missing) == 0 {
		return nil
	}
	s.reader = s.log.Storage.FrameReader()
	defer s.reader.Close()
	s.bytes = 0
	if err := s.finder.delays.EachTicket(ctx, 0, s.searchTicket); err != nil { // first, because a ticket may fire meanwhile
		return err
	}
	s.frames, s.bytes = 0, 0
	return s.searchBacklog(ctx, floor)
}

// searchNear looks for the message with an ID among those that were published around a time.
func (s *idSearch) searchNear(ctx context.Context, id string, at time.Time, limit int) error {
	return logread.ScanFramesNear(ctx, s.log.Storage, at.UnixNano(), limit, func(f protocol.Frame) bool {
		messages, delayed := f, f.Opcode() == protocol.ControlSchedule
		if delayed {
			var err error
			if messages, err = protocol.Scheduled(f); err != nil { // the scheduler reports it
				return false
			}
		}
		if messages.Opcode() != protocol.ControlNone || !messages.HasIDs() { // a dead letter or a copy has only the header
			return false
		}
		s.searchFrame(messages, id, func(offset uint64) (jobwire.Selector, bool) {
			if delayed {
				return jobwire.Selector{Offset: protocol.NoStop, Ticket: protocol.TicketOf(f)}, true
			}
			return jobwire.Selector{Offset: offset}, true
		})
		return !s.missing[id]
	})
}

// shouldContinue reports whether IDs are still missing, and the search may read more.
func (s *idSearch) shouldContinue() bool {
	return len(s.missing) > 0 && s.frames < searchFrames && s.bytes < searchBytes
}

// searchFrame looks through one frame for the missing IDs, and records the jobs that it finds. locate turns a message's
// offset into the job's position, or declines the message, for example because the job has finished. If only is not
// empty, all other IDs are ignored. The bytes are counted toward the search's limit.
func (s *idSearch) searchFrame(f protocol.Frame, only string, locate func(offset uint64) (jobwire.Selector, bool)) {
	for records := protocol.Records(f); records.Next(); {
		r := &records.Record
		s.bytes += protocol.RecordSize(r.Key, r.Value, r.Headers)
		id, _ := r.Headers.Get(protocol.IDHeader)
		if !s.missing[string(id)] || only != "" && only != string(id) {
			continue
		}
		if job, ok := locate(r.Offset); ok {
			job.ID = string(id)
			s.found[job.ID] = job
			delete(s.missing, job.ID)
		}
	}
}

// searchTicket looks for the missing IDs in one delayed batch, and reports whether the search should continue.
func (s *idSearch) searchTicket(t delaystate.Ticket) bool {
	s.frames++
	if f, err := logread.Scheduled(s.reader, t); err == nil { // the scheduler reports a record that cannot be read
		s.searchFrame(f, "", func(uint64) (jobwire.Selector, bool) {
			return jobwire.Selector{Offset: protocol.NoStop, Ticket: t.Index}, true
		})
	}
	return s.shouldContinue()
}

// searchBacklog looks for the missing IDs among the unfinished jobs from an offset on.
func (s *idSearch) searchBacklog(ctx context.Context, offset uint64) error {
	for end := s.finder.tracker.Stable().Offset; offset < end && s.shouldContinue() && ctx.Err() == nil; s.frames++ {
		f, err := s.reader.Offset(offset)
		if err != nil { // removed or damaged, which delivery reports
			offset++
			continue
		}
		s.searchFrame(f, "", func(offset uint64) (jobwire.Selector, bool) {
			return jobwire.Selector{Offset: offset}, s.unfinished(offset)
		})
		_, offset = f.Span()
	}
	return ctx.Err()
}

// unfinished reports whether the queue still has the job at offset to run.
func (s *idSearch) unfinished(offset uint64) bool {
	q, err := s.queue.Lock()
	if err != nil { // the lookup that follows reports it
		return false
	}
	defer q.Unlock()
	return !jobwire.Ended(q.Machine.State(offset))
}
