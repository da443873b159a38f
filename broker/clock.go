package broker

import (
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/env"
)

// openClock returns the clock of the broker. In a cluster that is the time on which a majority agrees, and it replaces
// o.Now, so that nothing reads the machine's clock directly.
func openClock(o *Options) clusterapi.Clock {
	if o.Cluster == nil {
		return clusterapi.OwnClock(o.Now, env.NewWallClock(o.Now, o.Elapsed).Steady)
	}
	c := o.Cluster.Clock(o.Now, o.Elapsed)
	o.Now = c.Now
	return c
}

// agePaused reports whether the broker must not remove anything for its age now, because the time is in doubt: the
// clock has jumped ahead, or no majority of the cluster confirms it. A wrong clock would otherwise delete data too
// early.
func (b *Broker) agePaused() bool { return b.rt.Time.Unconfirmed() || b.store.Stats().ClockAhead }
