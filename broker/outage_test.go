package broker

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestALeaseOutlastsAFreezeOfTheBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		p := obtain(t, open(t, at(vfs.NewMem(), &c)), "t")
		publish(t, p, "a")
		worker, _ := consume(t, p, oneEach("q"), 1)
		require.Len(t, lease(t, worker, 1), 1)
		synctest.Wait()
		core := p.Inspect()
		require.NoError(t, core.Step(func() {
			c.ns.Add(60 * second)
			core.Thaw()
		}))
		require.EqualValues(t, 1, account(t, p, "q").Leased)
	})
}
