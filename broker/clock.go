package broker

import (
	"github.com/millrace-mq/millrace/broker/wall"
	"github.com/millrace-mq/millrace/internal/broker/seam"
)

// openClock returns the clock of the broker. On a member it replaces o.Now, so that nothing reads the machine's
// clock directly.
func openClock(o *Options) seam.Clock {
	keeper, ok := o.Cluster.(seam.Timekeeper)
	if !ok {
		return seam.OwnClock(o.Now, wall.New(o.Now, o.Elapsed).Steady)
	}
	c := keeper.Clock(o.Now, o.Elapsed)
	o.Now = c.Now
	return c
}

// agePaused reports whether nothing may be removed by age: the clock has jumped ahead, or no majority confirms it.
func (b *Broker) agePaused() bool { return b.rt.Time.Unconfirmed() || b.store.Stats().ClockAhead }
