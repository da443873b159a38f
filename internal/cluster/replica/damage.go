package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/plural"
	"github.com/millrace-mq/millrace/storage"
)

// checkDamage looks whether the log has recorded unreadable frames.
func (g *Group) checkDamage() {
	if g.marked {
		return
	}
	if n := g.log.Damaged(); n == 0 {
		g.damage = nil
	} else if g.damage == nil {
		g.damage = fmt.Errorf("%w: its log is unreadable in %s", ErrDamaged, plural.Count(n, "place"))
		g.n.report(fmt.Errorf("replica: %s: %w", g.cfg.Dir, g.damage))
		g.handOver()
	}
}

// handOver passes leadership to another replica, which may still have the frames that are damaged here.
func (g *Group) handOver() {
	if now := g.n.now.Load(); g.lead != nil && len(g.state.Members.Voters) > 1 && now >= g.timing.handOverAt {
		g.timing.handOverAt = now + quietTicks
		g.n.report(g.beginTransfer(0, g.state.Members.Voters, nil))
	}
}

// readFailed handles an error of reading frames for a follower.
func (g *Group) readFailed(err error) {
	if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt {
		g.checkDamage()
		g.handOver()
	} else if IsDamage(err) {
		g.found(err)
	} else if err != nil && !errors.Is(err, storage.ErrNoFrame) { // a removed frame leads to a snapshot
		g.reportOnce(err)
	}
}

// inspect verifies frames that a follower refused. They left by sendfile, so nothing here has looked at them.
func (g *Group) inspect(from, to uint64) {
	if g.lead == nil || g.job != nil {
		return
	}
	to = min(to, g.last)
	g.startJob(func(context.Context) error {
		reader := g.log.FrameReader()
		defer reader.Close()
		for index := from; index <= to; index++ {
			if _, err := reader.Read(index); err != nil {
				return err
			}
		}
		return nil
	}, g.readFailed)
}
