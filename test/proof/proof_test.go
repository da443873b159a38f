package proof

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/sim/model"
)

var (
	faultCount   = flag.Int("faults", 20, "inject at least this many faults")
	messageCount = flag.Int("messages", 0, "go on until this many messages are acknowledged; default 1,500 per fault")
	seed         = flag.Uint64("seed", 1, "seed of the first round; each further round takes the next number")
	sideBySide   = flag.Int("clusters", 1, "clusters that run at the same time")
	roundFaults  = flag.Int("round", 50, "faults after which a cluster is checked and replaced, which bounds memory")
	only         = flag.String("only", "", "regular expression for the kinds of fault to inject")
	longShare    = flag.Int("long", 20, "percentage of the faults that leave a healthy majority which outlast the bound on availability")
)

// secondsPerFault sets the rate of the load. A fault and the recovery usually take a little longer.
const secondsPerFault = 3

// longHold is the least duration of a long fault.
const longHold = model.MaxPause + 2*time.Second

// TestProof injects random faults under load. The seed fixes the faults, but not the timing of the processes.
func TestProof(t *testing.T) {
	pattern, err := regexp.Compile(*only)
	require.NoError(t, err)
	var kinds []fault
	for _, f := range faults {
		if pattern.MatchString(f.name) {
			kinds = append(kinds, slices.Repeat([]fault{f}, f.weight)...)
		}
	}
	require.NotEmpty(t, kinds, "-only matches no fault")
	require.Positive(t, min(*faultCount, *sideBySide, *roundFaults), "-faults, -clusters and -round")
	if *messageCount == 0 {
		*messageCount = 1500 * *faultCount
	}
	perFault := (*messageCount + *faultCount - 1) / *faultCount
	sum := &summary{began: time.Now(), kinds: map[string]tally{}}
	slots := make(chan struct{}, *sideBySide)
	var rounds sync.WaitGroup
	for left, seed := *faultCount, *seed; left > 0; left, seed = left-*roundFaults, seed+1 {
		slots <- struct{}{}
		rounds.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
				nodes := 3
				if seed%4 == 0 {
					nodes = 5
				}
				r := &round{load: startLoad(newCluster(t, nodes, 1), perFault/secondsPerFault), rng: rand.New(rand.NewPCG(seed, 20)), kinds: kinds, tallies: map[string]tally{}}
				for n := min(left, *roundFaults); r.injected < n || r.acked.Load() < int64(n*perFault); {
					r.budget.Store(int64((r.injected + 2) * perFault)) // bounds the histories on a slow machine
					r.step()
				}
				r.finish()
				if !t.Failed() {
					sum.add(r)
				}
			})
		})
	}
	rounds.Wait()
	sum.print()
}

// round is the life of one cluster.
type round struct {
	*load
	rng      *rand.Rand
	kinds    []fault
	injected int
	tallies  map[string]tally
}

// step injects one fault, or two on different nodes, heals them, and waits until all activities make progress.
func (r *round) step() {
	kinds := slices.DeleteFunc(slices.Clone(r.kinds), func(f fault) bool { return !r.possible(f) })
	require.NotEmpty(r.t, kinds, "none of the faults is possible")
	first, second := pick(r.rng, kinds), pick(r.rng, kinds)
	outlast := r.rng.IntN(100) < *longShare && first.trait == masked
	overlap := r.rng.IntN(2) == 0 && !outlast && first.overlaps != never && second.overlaps == either
	hold := time.Duration(100+r.rng.IntN(2400)) * time.Millisecond
	if first.trait == membership || outlast {
		r.settle()
	}
	n := pick(r.rng, r.members())
	window := model.MaskedFault{Name: fmt.Sprintf("fault %d (%s, %s)", r.injected+1, first.name, n)}
	window.From = r.now()
	chosen, heals := []fault{first}, []func(){r.inject(first, n)}
	if overlap {
		time.Sleep(hold / 4)
		chosen, heals = append(chosen, second), append(heals, r.inject(second, pick(r.rng, r.others(n))))
	}
	if outlast {
		hold = longHold
	}
	time.Sleep(hold)
	if outlast {
		r.awaitProgress()
	}
	r.note("healing")
	for _, heal := range slices.Backward(heals) {
		heal()
	}
	result := tally{count: 1, recovery: r.awaitProgress()}
	if first.trait == membership {
		r.settle()
	}
	for _, n := range r.members() {
		n.awaitOK("/readyz")
	}
	window.Until = r.now()
	if !overlap && first.trait != disruptive {
		r.windows = append(r.windows, window)
	}
	gap := r.progress.takeGaps()
	r.note("longest gap of producers: %v, of other work: %v", gap.producers.Round(time.Millisecond), gap.others.Round(time.Millisecond))
	if !overlap {
		result.gap = gap
	}
	if outlast {
		result.outlasted = 1
	}
	for _, f := range chosen {
		r.tallies[f.name] = r.tallies[f.name].plus(result)
	}
}

func (r *round) inject(f fault, n *node) (heal func()) {
	r.injected++
	r.note("fault %d: %s, %s", r.injected, f.name, n)
	r.shared.Note("%s of %s", f.name, n)
	return f.inject(r, n)
}

// tally describes the faults of one kind.
type tally struct {
	count     int
	outlasted int           // lasted for at least longHold
	gap       gaps          // of faults that no other overlapped
	recovery  time.Duration // the longest from healing to progress of all activities
}

func (a tally) plus(b tally) tally {
	return tally{a.count + b.count, a.outlasted + b.outlasted, gaps{max(a.gap.producers, b.gap.producers), max(a.gap.others, b.gap.others)}, max(a.recovery, b.recovery)}
}

// summary adds up the rounds that passed.
type summary struct {
	began time.Time

	mu                                             sync.Mutex
	kinds                                          map[string]tally
	acked, failed                                  int64
	rounds, deliveries, delayed, batches, accesses int
}

func (s *summary) add(r *round) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, t := range r.tallies {
		s.kinds[name] = s.kinds[name].plus(t)
	}
	s.rounds++
	s.acked += r.acked.Load()
	s.failed += r.failed.Load()
	s.delayed += len(r.delays.Publishes)
	s.batches += len(r.group.Batches)
	for _, q := range r.queues {
		s.deliveries += len(q.Deliveries)
	}
	for _, accesses := range r.registers {
		s.accesses += len(accesses)
	}
	fmt.Printf("%s passed: %d faults, %d acknowledged messages, %v\n", r.t.Name(), r.injected, r.acked.Load(), time.Since(r.began).Round(time.Second))
}

func (s *summary) print() {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	row := func(name string, t tally) {
		fmt.Fprintf(w, "%s\t%d\t%d\t%.1f s\t%.1f s\t%.1f s\n", name, t.count, t.outlasted, t.gap.producers.Seconds(), t.gap.others.Seconds(), t.recovery.Seconds())
	}
	fmt.Fprintln(w, "\nfault\tcount\tlong\tgap of producers\tgap of other work\tlongest recovery")
	var all tally
	for _, f := range faults {
		row(f.name, s.kinds[f.name])
		all = all.plus(s.kinds[f.name])
	}
	row("all", all)
	fmt.Fprintf(w, "\nrounds without a violation\t%d\nacknowledged messages\t%d\nfailed publishes\t%d\n", s.rounds, s.acked, s.failed)
	fmt.Fprintf(w, "queue deliveries\t%d\ndelayed messages\t%d\ngroup batches\t%d\nregister operations\t%d\n", s.deliveries, s.delayed, s.batches, s.accesses)
	fmt.Fprintf(w, "time\t%v\n\n", time.Since(s.began).Round(time.Second))
	_ = w.Flush() // the result of the test does not depend on it
}
