package compaction

import "math"

// Pin is the first index that compaction must leave alone. Unsettled messages stay so that queue counts remain
// exact, except those of share groups. Messages after the older checkpoint stay because recovery rebuilds the producer
// table from them. So does everything from the oldest open transaction on. Delayed messages are control records, which
// Spent protects.
//
//	                 older checkpoint        floor of the slowest queue
//	log  ┌──────────────────┴───────────────────────┴──────────────────▶
//	     └─ may be compacted ┘
//
// Errors: the frame of a queue's oldest message is damaged.
func (c *Service) Pin() (uint64, error) {
	st := c.host.Lock()
	defer st.Unlock()
	if st.Broken() != nil {
		return 0, st.Broken()
	}
	pin, _ := c.tracker.Pin()
	if !st.Stateless(true) {
		pin = min(pin, st.Saved().Older+1)
	}
	floor, hasQueues := uint64(math.MaxUint64), false
	for q := range st.Queues() {
		hasQueues = true
		if c.isHeldBy(q) {
			floor = min(floor, max(q.NeededFloor(), c.served.Storage.Start()))
		}
	}
	if !hasQueues {
		return pin, nil
	}
	index, _, err := st.PlaceOf(floor)
	return min(pin, index), err
}

// followersPin is the first index that a follower lacks. It would need a snapshot if that were rewritten.
func (c *Service) followersPin() uint64 {
	return min(c.served.Replication().Replicated(), math.MaxUint64-1) + 1
}

// laggedPin is Pin, lowered to minLagPin.
func (c *Service) laggedPin() (uint64, error) {
	pin, err := c.Pin()
	if err != nil {
		return 0, err
	}
	young, err := c.minLagPin()
	return min(pin, young), err
}

// minLagPin is the index of the first message that is younger than min_compaction_lag.
func (c *Service) minLagPin() (uint64, error) {
	log := c.served.Storage
	lag := c.served.Topic.Settings().MinCompactionLag
	if lag == 0 {
		return math.MaxUint64, nil
	}
	now := c.served.Node.Now()
	if log.ClockAhead() { // no age is known, so every frame stays
		return 1, nil
	}
	young, err := log.SeekTime(now - int64(lag))
	if err != nil {
		return 0, err
	}
	st := c.host.Lock()
	defer st.Unlock()
	index, _, err := st.PlaceOf(young)
	return max(index, 1), err
}
