package compaction

import (
	"math"

	"github.com/millrace-mq/millrace/broker/partition/retention"
)

// laggedPin returns the first index of the log that compaction by key must leave alone: the earlier of what the
// partition still needs, such as unsettled jobs, and the first message younger than min_compaction_lag.
func (c *Service) laggedPin() (uint64, error) {
	pin, err := c.retention.Pin(retention.ByKey)
	if err != nil {
		return 0, err
	}
	young, err := c.minLagPin()
	return min(pin, young), err
}

// minLagPin is the index of the first message that is younger than min_compaction_lag.
func (c *Service) minLagPin() (uint64, error) {
	log := c.partLog.Storage
	lag := c.partLog.Topic.Settings().MinCompactionLag
	if lag == 0 {
		return math.MaxUint64, nil
	}
	now := c.partLog.Node.Now()
	if log.ClockAhead() { // no age is known, so every frame stays
		return 1, nil
	}
	young, err := log.SeekTime(now - int64(lag))
	if err != nil {
		return 0, err
	}
	st := c.host.Lock()
	defer st.Unlock()
	index, _, err := st.IndexOf(young)
	return max(index, 1), err
}
