package native

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/protocol"
)

const jobRequestTimeout = 15 * time.Second

// Jobs returns the tracker that the session's requests share. It uses the session's links, so waits take no connection.
func (s *Session) Jobs() *jobtrack.Tracker {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.jobs == nil {
		s.jobs = jobtrack.New(jobBroker{s}, jobRequestTimeout, time.Now)
	}
	return s.jobs
}

// jobBroker implements jobtrack.Broker.
type jobBroker struct{ session *Session }

// Ask sends a request of the job tracker. The tracker works in the background, and its request may outlast the last
// HTTP request that waited for it. So the request counts as a user of the session, and has its own timeout.
func (b jobBroker) Ask(ctx context.Context, op protocol.Opcode, topic string, request jobtrack.Request) ([]byte, error) {
	b.session.requests.Add(1)
	defer b.session.Leave()
	ctx, cancel := context.WithTimeout(ctx, jobRequestTimeout)
	defer cancel()
	return b.session.Ask(ctx, op, 0, topic, request)
}

// Partitions reports which partitions have a leader that this node reaches.
func (b jobBroker) Partitions(ctx context.Context, topic string) ([]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, jobRequestTimeout)
	defer cancel()
	facts, err := b.session.Recent(ctx, topic, false)
	available := slices.Repeat([]bool{!facts.Led.Partial(facts.Partitions)}, int(facts.Partitions))
	for _, n := range facts.Led {
		if n < facts.Partitions {
			available[n] = true
		}
	}
	return available, err
}

// Disconnected reports whether err means that the connection to the broker ended, and that the request can be repeated
// on a new one.
func (jobBroker) Disconnected(err error) bool {
	return errors.Is(err, ErrLinkClosed) && Transient(err)
}
