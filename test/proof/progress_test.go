package proof

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// activity is one kind of work in one partition.
type activity struct {
	name      string
	partition uint32
}

type pulse struct {
	began time.Duration   // of the newest operation that has completed
	ended []time.Duration // when each operation completed
}

// progress tracks when each activity last got something done.
type progress struct {
	now func() time.Duration

	mu     sync.Mutex
	pulses map[activity]*pulse
	gaps   gaps
}

// gaps are the longest times between two operations of an activity.
type gaps struct{ producers, others time.Duration }

const publishing = "producer "

// bounded reports whether an activity is subject to model.MaxPause. Delays are not, since a clock that is behind
// postpones them.
func bounded(name string) bool { return name != "reader of "+later.name }

// expect registers an activity, and returns the function that reports an operation of it as complete.
func (p *progress) expect(name string, partitions int) (done func(partition uint32, began time.Duration)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pulses, gap := make([]pulse, partitions), &p.gaps.others
	if strings.HasPrefix(name, publishing) {
		gap = &p.gaps.producers
	}
	for i := range pulses {
		p.pulses[activity{name, uint32(i)}] = &pulses[i]
	}
	return func(partition uint32, began time.Duration) {
		p.mu.Lock()
		defer p.mu.Unlock()
		last, now := &pulses[partition], p.now()
		if n := len(last.ended); n > 0 && bounded(name) {
			*gap = max(*gap, now-last.ended[n-1])
		}
		*last = pulse{max(last.began, began), append(last.ended, now)}
	}
}

// since returns an error that names the activities that have completed nothing that began after a time.
func (p *progress) since(t time.Duration) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var stuck []string
	for a, last := range p.pulses {
		if last.began <= t {
			stuck = append(stuck, fmt.Sprintf("%s/%d", a.name, a.partition))
		}
	}
	if len(stuck) == 0 {
		return nil
	}
	slices.Sort(stuck)
	return fmt.Errorf("no progress: %s", strings.Join(stuck, ", "))
}

// takeGaps returns the longest gaps since the previous call.
func (p *progress) takeGaps() gaps {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.gaps
	p.gaps = gaps{}
	return taken
}
