package producer

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// Set is the producers of one client, and what they share. It is safe for concurrent use.
type Set struct {
	// immutable
	Peer    *wire.Peer
	Link    *wire.Link
	Now     func() time.Time                                // the wall clock for delays and times to live
	Refused func(topic string, partition uint32, err error) // client.Hooks.Refused, or nil
	Errors  Errors

	// guarded by mu
	mu        sync.Mutex
	producers map[*Producer]struct{}
	closed    bool
}

// Close closes the producers that are still open, and refuses new ones. Each has its DeliveryTimeout to send what it has
// accepted. They do that at the same time, so that an outage costs one timeout.
func (s *Set) Close() error {
	s.mu.Lock()
	s.closed = true
	producers := slices.Collect(maps.Keys(s.producers))
	s.mu.Unlock()
	errs := make([]error, len(producers))
	var draining, closing sync.WaitGroup
	draining.Add(len(producers))
	for i, p := range producers {
		closing.Go(func() { errs[i] = p.closeWithClient(&draining) })
	}
	closing.Wait()
	return errors.Join(errs...)
}

// reportRefusal passes a transient refusal to Hooks.Refused. A lost connection is not a refusal.
func (s *Set) reportRefusal(topic string, partition uint32, err error) {
	if s.Refused != nil && !errors.Is(err, wire.ErrDisconnected) {
		s.Refused(topic, partition, err)
	}
}

// register adds a producer to those that Close closes.
func (s *Set) register(p *Producer) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return wire.ErrClosed
	}
	if s.producers == nil {
		s.producers = make(map[*Producer]struct{})
	}
	s.producers[p] = struct{}{}
	return nil
}

func (s *Set) unregister(p *Producer) {
	s.mu.Lock()
	delete(s.producers, p)
	s.mu.Unlock()
}
