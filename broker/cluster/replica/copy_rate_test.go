package replica

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const mib = 1 << 20

// sharedPath is a disk or link that serves the pieces of a copy and the bytes of clients in their order.
type sharedPath struct {
	capacity float64 // bytes per second
	pacer    *pacer
	delays   delayMeter
	rng      *rand.Rand
	now      time.Time
	idleAt   time.Time   // when its queue is empty
	arrivals []time.Time // of the pieces in flight
	sent     []time.Time
}

// copyFor sends pieces as fast as the pacer and the window allow. It returns their bytes per second, and the mean time
// that clients wait in the queue.
func (p *sharedPath) copyFor(d time.Duration, clientRate float64) (rate float64, queued time.Duration) {
	const step = 100 * time.Microsecond
	enqueue := func(bytes float64) {
		if p.idleAt.Before(p.now) {
			p.idleAt = p.now
		}
		p.idleAt = p.idleAt.Add(time.Duration(bytes / p.capacity * float64(time.Second)))
	}
	var pieces int
	sendAt := p.now
	for end := p.now.Add(d); p.now.Before(end); p.now = p.now.Add(step) {
		enqueue(clientRate * step.Seconds())
		queued += p.idleAt.Sub(p.now)
		for !p.now.Before(sendAt) && len(p.sent) < catchUpWindow/permitBytes {
			enqueue(permitBytes)
			flush := time.Duration(1+p.rng.IntN(8)) * time.Millisecond
			p.sent, p.arrivals = append(p.sent, p.now), append(p.arrivals, p.idleAt.Add(flush))
			pieces++
			sendAt = p.now.Add(p.pacer.book(p.now, permitBytes))
		}
		for ; len(p.sent) > 0 && !p.now.Before(p.arrivals[0]); p.sent, p.arrivals = p.sent[1:], p.arrivals[1:] {
			p.pacer.adapt(p.now, p.delays.add(p.now, p.now.Sub(p.sent[0])))
		}
	}
	return float64(pieces*permitBytes) / d.Seconds(), queued / (d / step)
}

func TestAnAdaptiveCopyTakesWhatClientsLeaveFree(t *testing.T) {
	p := sharedPath{capacity: 1000 * mib, pacer: &pacer{least: 64 * mib, adaptive: true}, rng: rand.New(rand.NewPCG(1, 1)), now: time.Unix(1e9, 0)}
	for _, clients := range []float64{0, 700 * mib, 200 * mib, 900 * mib} {
		p.copyFor(5*time.Second, clients)
		rate, queued := p.copyFor(10*time.Second, clients)
		free := p.capacity - clients
		t.Logf("clients %.0f MiB/s: copy %.0f MiB/s, clients wait %v", clients/mib, rate/mib, queued)
		require.InEpsilon(t, 0.85*free, rate, 0.18)
		require.Less(t, queued, maxQueueDelay)
	}
	rate, _ := p.copyFor(5*time.Second, 950*mib)
	require.Greater(t, rate, 45.0*mib)
	require.EqualValues(t, 64*mib, p.pacer.limit(p.now), "congestion does not take it below the least rate")
}

func TestAnAdaptiveRateRisesOnlyWhileItLimitsACopy(t *testing.T) {
	p, now := pacer{least: mib, adaptive: true}, time.Unix(1e9, 0)
	p.adapt(now, congestionNone)
	require.EqualValues(t, mib, p.limit(now))
	p.book(now, mib)
	p.book(now, mib)
	p.adapt(now, congestionNone)
	require.Greater(t, p.limit(now), int64(mib))
	require.EqualValues(t, mib, p.limit(now.Add(2*copyPause)), "the next copy begins at the least rate")
}

func TestAFixedRateIgnoresFreeBandwidth(t *testing.T) {
	p := sharedPath{capacity: 1000 * mib, pacer: &pacer{least: 64 * mib}, rng: rand.New(rand.NewPCG(1, 1)), now: time.Unix(1e9, 0)}
	rate, _ := p.copyFor(5*time.Second, 0)
	require.InEpsilon(t, 64*mib, rate, 0.02)
}

func TestOnlyAnAdaptiveNodeAsksForReportsOfCongestion(t *testing.T) {
	var n Node
	n.copy.pacer.least = mib
	reply, err := n.ServeReserve(t.Context(), 1, []byte{0, 0, 0, 0})
	require.NoError(t, err)
	require.Empty(t, reply, "as from a release that refuses the longer request")
	n.copy.pacer.adaptive = true
	reply, err = n.ServeReserve(t.Context(), 1, []byte{0, 0, 0, 0})
	require.NoError(t, err)
	require.Equal(t, []byte{0, 0, 0, 0, 0, 0x10, 0, 0}, reply)
}

func TestThroughputIsThatOfTheCopyInProgress(t *testing.T) {
	var meter throughput
	now := time.Unix(1e9, 0)
	for _, rate := range []int{100 * mib, 10 * mib} {
		meter.add(now, rate/100)
		require.Zero(t, meter.perSecond(now), "it has just begun")
		for range 500 {
			now = now.Add(10 * time.Millisecond)
			meter.add(now, rate/100)
		}
		require.InEpsilon(t, rate, meter.perSecond(now), 0.01)
		now = now.Add(copyPause + time.Second)
		require.Zero(t, meter.perSecond(now))
	}
}
