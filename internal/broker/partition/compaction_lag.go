package partition

import (
	"math"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/storage"
)

// laggedPin is compactPin, lowered to minLagPin.
func (p *Partition) laggedPin(log *storage.Log) (uint64, error) {
	pin, err := p.compactPin(log)
	if err != nil {
		return 0, err
	}
	young, err := p.minLagPin(log)
	return min(pin, young), err
}

// minLagPin is the index of the first message that is younger than min_compaction_lag.
func (p *Partition) minLagPin(log *storage.Log) (uint64, error) {
	lag := p.topic.Settings().MinCompactionLag
	if lag == 0 {
		return math.MaxUint64, nil
	}
	now := p.rt.Now()
	if log.ClockAhead() { // no age is known, so every frame stays
		return 1, nil
	}
	young, err := log.SeekTime(now - int64(lag))
	if err != nil {
		return 0, err
	}
	p.lockState()
	defer p.unlockState()
	index, _, err := p.placeOf(log, young)
	return max(index, 1), err
}

// sealOverdue reports whether a message has waited for its first compaction for longer than max_compaction_lag. If that
// message is in the active segment, it seals the segment. Control records never count, so an idle log gains no segments.
func (p *Partition) sealOverdue(log *storage.Log, s *catalog.Settings) (overdue bool, err error) {
	if s.MaxCompactionLag == 0 {
		return false, nil
	}
	young, err := log.SeekTime(p.rt.Now() - int64(s.MaxCompactionLag))
	if err != nil || young <= max(log.Compacted(), log.Start()) {
		return false, err
	}
	if dirty, _ := log.Dirty(math.MaxUint64); dirty == 0 {
		err = p.served.Seal()
	}
	return true, err
}
