package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/delays"
	"github.com/millrace-mq/millrace/broker/partition/delays/delaystate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// small makes topic t with small segments, and retention by age and bytes.
func small(t testing.TB, b *Broker, age time.Duration, bytes uint64, more ...protocol.Setting) *Partition {
	t.Helper()
	_, err := b.Create("t", append(protocol.TopicSettings{{ID: protocol.SettingRetention, Value: uint64(age / time.Millisecond)},
		{ID: protocol.SettingRetentionBytes, Value: bytes}, {ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, more...))
	require.NoError(t, err)
	return obtain(t, b, "t")
}

// fill appends so many segments of messages, each value with the name in front.
func fill(t testing.TB, p *Partition, name string, segments int) {
	t.Helper()
	for i := range 9 * segments {
		_, err := p.Append(entry(t, fmt.Sprintf("%s %d %s", name, i, strings.Repeat("x", 8000))), false)
		require.NoError(t, err)
	}
	require.NoError(t, p.Log().Sync(context.Background()))
}

// tend does rounds of maintenance until retention has nothing to do: two checkpoints have to move on first.
func tend(b *Broker) {
	for range 4 {
		b.Tend(context.Background())
	}
}

// scheduleOne appends a delayed message, durably.
func scheduleOne(t testing.TB, p *Partition, due int64, value string) uint64 {
	t.Helper()
	ticket, end, err := p.Schedule(delayed(t, due, value), true)
	require.NoError(t, err)
	require.NoError(t, p.PartLog().WaitDurable(context.Background(), end.Index))
	return ticket
}

// waiting lists the tickets of a partition.
func waiting(t testing.TB, p *Partition) (list []uint64) {
	t.Helper()
	reply, err := p.Delays().List(&protocol.ScheduleList{})
	require.NoError(t, err)
	for _, it := range reply.Items {
		require.NotZero(t, it.Records, "ticket %d can be read", it.Index)
		list = append(list, it.Index)
	}
	require.Len(t, list, int(reply.Waiting))
	return list
}

// firedValues leaves out of values those that fill appended.
func firedValues(values []string) []string {
	return slices.DeleteFunc(values, func(v string) bool { return strings.HasSuffix(v, "xxxx") })
}

func stat(t testing.TB, b *Broker, name string) uint64 {
	t.Helper()
	for _, s := range b.Stats() {
		if s.Name == name {
			return s.Value
		}
	}
	require.Fail(t, "no number", name)
	return 0
}

// TestOneLongDelayDoesNotKeepTheLog: the record moves on with retention, its ticket stays good.
//
// Reported elsewhere (beanstalkd#570): one delayed job retains the whole log.
func TestOneLongDelayDoesNotKeepTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := context.Background()
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := small(t, b, time.Hour, 0)
		year := c.now() + 365*24*3600*second
		var tickets []uint64
		for i := range 4 {
			tickets = append(tickets, scheduleOne(t, p, year, fmt.Sprint("v", i)))
		}
		for round := range 5 {
			fill(t, p, "m", 3)
			c.ns.Add(2 * 3600 * second)
			b.Tend(context.Background())
			size, _ := p.Log().Size()
			require.Less(t, size, int64(300<<10), "round %d: the log is kept short", round)
			require.Equal(t, tickets, waiting(t, p))
		}
		require.Positive(t, p.PartLog().Start())
		carried := stat(t, b, "messages_carried")
		require.GreaterOrEqual(t, carried, uint64(4*4))
		require.Nil(t, p.RetentionPin())

		ok, err := p.Delays().Cancel(ctx, tickets[0])
		require.NoError(t, err)
		require.True(t, ok)
		ok, err = p.Delays().Move(ctx, tickets[1], c.now()+second)
		require.NoError(t, err)
		require.True(t, ok)
		ok, err = p.Delays().Move(ctx, tickets[2], year+second)
		require.NoError(t, err)
		require.True(t, ok)
		fill(t, p, "m", 3)
		c.ns.Add(2 * second)
		until(t, "fired", func() bool { b.Tick(); return slices.Contains(contents(t, p), "v1") })
		reply, err := p.Trace(ctx, &protocol.Trace{Kind: protocol.TraceTicket, Offset: tickets[1]})
		require.NoError(t, err)
		var kinds []string
		for _, e := range reply.Events {
			require.NotEqual(t, protocol.NoStop, e.Offset)
			kinds = append(kinds, e.Kind.String())
		}
		require.Equal(t, "SCHEDULED MOVED FIRED RETAINED", strings.Join(kinds, " "))
		again, err := p.Trace(ctx, &protocol.Trace{Kind: protocol.TraceOffset, Offset: reply.Events[0].Offset})
		require.NoError(t, err)
		require.Equal(t, reply.Events, again.Events, "by its offset the same")
		require.Equal(t, "carried", reply.Events[0].Reason)
		require.Equal(t, tickets[1], reply.Events[0].Lease)
		_, err = p.Trace(ctx, &protocol.Trace{Kind: protocol.TraceTicket, Offset: 1 << 40})
		require.ErrorIs(t, err, protocol.OffsetOutOfRange)
		c.ns.Add(2 * 3600 * second)
		tend(b) // those that were moved and called off are where they were carried to
		require.Equal(t, tickets[2:], waiting(t, p))
		require.NoError(t, b.Close())
		requireLastTwo(t, disk, &c, p.dir, tickets, year)
	})
}

// requireLastTwo opens the log of TestOneLongDelayDoesNotKeepTheLog, with its checkpoints and without: the last
// two of its messages fire, the one that was moved a second later.
func requireLastTwo(t *testing.T, disk *vfs.Mem, c *clock, dir string, tickets []uint64, year int64) {
	t.Helper()
	for _, without := range []bool{false, true} {
		image := disk.CrashClean()
		if without {
			dropCheckpoints(t, image, dir)
		}
		var later clock
		later.ns.Store(c.now())
		b := open(t, at(image, &later))
		p := obtain(t, b, "t")
		require.Equal(t, tickets[2:], waiting(t, p))
		later.ns.Store(year)
		until(t, "fired", func() bool { b.Tick(); return slices.Contains(contents(t, p), "v3") })
		require.Equal(t, []string{"v3"}, firedValues(contents(t, p)), "the one that was moved keeps its time, wherever its record is")
		later.ns.Store(year + second)
		until(t, "fired", func() bool { b.Tick(); return slices.Contains(contents(t, p), "v2") })
		require.Empty(t, waiting(t, p))
		require.NoError(t, b.Close())
	}
}

// TestWhatWaitsInMostOfASegmentKeepsIt: to carry it would free less than it takes. The limits do not
// hold then, and that is said.
func TestWhatWaitsInMostOfASegmentKeepsIt(t *testing.T) {
	var c clock
	b := open(t, at(vfs.NewMem(), &c))
	p := small(t, b, 0, 128<<10)
	year := c.now() + 365*24*3600*second
	var tickets []uint64
	for range 40 {
		tickets = append(tickets, scheduleOne(t, p, year, strings.Repeat("w", 8000)))
	}
	for range 5 {
		tend(b)
	}
	require.Zero(t, stat(t, b, "messages_carried"))
	h := p.RetentionPin()
	require.NotNil(t, h)
	require.Equal(t, protocol.HeldByDelayed, h.By)
	require.Equal(t, tickets[0], h.Offset)
	require.Positive(t, h.Delayed)
	require.Equal(t, h.Bytes, stat(t, b, "retention_held_bytes"))
	require.EqualValues(t, 1, stat(t, b, "retention_held_partitions"))
	require.Equal(t, []protocol.PartitionHold{*h}, p.topic.Info().Holds)

	largest := int64(0)
	for range 6 { // messages pass through: of them no more is kept than waits
		fill(t, p, "m", 4)
		tend(b)
		size, _ := p.Log().Size()
		largest = max(largest, size)
	}
	require.Equal(t, tickets, waiting(t, p))
	require.Positive(t, stat(t, b, "messages_carried"))
	require.Positive(t, p.PartLog().Start())
	pending := int64(40 * 8100)
	require.Less(t, largest, 2*pending+4*64<<10+256<<10)
	require.Less(t, stat(t, b, "bytes_carried"), uint64(4*pending), "it is not carried round and round")
}

// TestCarryingSurvivesEveryPowerCut cuts the power at every sync around the carrying and the removal:
// each message waits once, with its ticket, whatever of the log and its checkpoints is left.
func TestCarryingSurvivesEveryPowerCut(t *testing.T) {
	disk := vfs.NewMem()
	rng := rand.New(rand.NewPCG(3, 4))
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 0)
	due := c.now() + 24*3600*second
	var tickets []uint64
	for i := range 10 {
		tickets = append(tickets, scheduleOne(t, p, due+int64(i)*second, fmt.Sprint("v", i)))
	}
	var mu sync.Mutex
	var images []*vfs.Mem
	disk.OnSync(func(op, name string) {
		mu.Lock()
		defer mu.Unlock()
		images = append(images, disk.Crash(rng), disk.CrashClean())
	})
	for range 2 {
		fill(t, p, "m", 1)
		c.ns.Add(2 * 3600 * second)
		tend(b)
	}
	disk.OnSync(nil)
	mu.Lock()
	defer mu.Unlock()
	require.GreaterOrEqual(t, stat(t, b, "messages_carried"), uint64(20))
	require.Positive(t, p.PartLog().Start())
	begun := map[uint64]bool{}
	for i, image := range images {
		for n, without := range []bool{false, true} {
			disk := image.CrashClean()
			if without {
				dropCheckpoints(t, disk, p.dir)
			}
			var later clock
			later.ns.Store(c.now())
			b, err := Open(at(disk, &later))
			require.NoError(t, err)
			p := obtain(t, b, "t")
			begun[p.PartLog().Start()] = true
			require.Equal(t, tickets, waiting(t, p), "image %d.%d", i, n)
			if i%4 == n {
				later.ns.Store(due + 3600*second)
				for len(waiting(t, p)) > 0 {
					b.Tick()
				}
				require.NoError(t, p.Log().Sync(context.Background()))
				var want []string
				for k := range tickets {
					want = append(want, fmt.Sprint("v", k))
				}
				require.Equal(t, want, firedValues(contents(t, p)), "image %d.%d: each fires once, in time", i, n)
			}
			require.NoError(t, b.Close())
		}
	}
	require.Greater(t, len(begun), 1, "some images are from before a removal, others from after it")
}

// carryModel is what a partition with delayed messages promises.
type carryModel struct {
	t      *testing.T
	rng    *rand.Rand
	disk   *vfs.Mem
	clock  clock
	b      *Broker
	p      *Partition
	due    map[uint64]int64  // by ticket
	names  map[uint64]string // of tickets
	fired  map[string]bool
	offset uint64 // up to which the stream was looked at
}

// look takes what entered the stream since the last look, before retention takes it.
func (m *carryModel) look() {
	t := m.t
	require.NoError(t, m.p.Log().Sync(context.Background()))
	require.GreaterOrEqual(t, m.offset, m.p.PartLog().Start(), "nothing was removed unseen")
	r := m.p.Log().FrameReader()
	defer r.Close()
	for m.offset < m.p.PartLog().Visible().Offset {
		f, err := r.Offset(m.offset)
		require.NoError(t, err)
		_, m.offset = f.Span()
		pre := f.Prelude()
		if pre.Flags&protocol.FlagTicket == 0 {
			continue
		}
		name := m.names[pre.Ticket]
		require.NotEmpty(t, name)
		require.False(t, m.fired[name], "ticket %d", pre.Ticket)
		at, waits := m.due[pre.Ticket]
		require.True(t, waits, "ticket %d was called off", pre.Ticket)
		require.LessOrEqual(t, at, m.clock.now(), "ticket %d is early", pre.Ticket)
		m.fired[name] = true
		delete(m.due, pre.Ticket)
	}
}

// pass lets time pass.
func (m *carryModel) pass(ns int64) {
	m.clock.ns.Add(ns)
	for m.b.Tick() {
	}
	m.look()
}

// restart closes the broker or cuts its power, and loses its checkpoints now and then.
func (m *carryModel) restart() {
	m.look()
	if m.rng.IntN(2) == 0 {
		require.NoError(m.t, m.b.Close())
	}
	image := m.disk.Crash(m.rng)
	if m.rng.IntN(3) == 0 {
		dropCheckpoints(m.t, image, m.p.dir)
	}
	if !m.b.closed.Load() {
		require.NoError(m.t, m.b.Close())
	}
	m.disk = image
	m.b = open(m.t, at(image, &m.clock))
	m.p = obtain(m.t, m.b, "t")
	m.look()
}

// change does something to a ticket, or makes some.
func (m *carryModel) change(what int) {
	const hours = 3600 * second
	ctx := context.Background()
	var some uint64
	for some = range m.due {
		break
	}
	switch what {
	case 0, 1, 2, 3:
		for range m.rng.IntN(5) {
			at := m.clock.now() + m.rng.Int64N(4*24)*hours
			name := fmt.Sprint("v", len(m.names))
			ticket := scheduleOne(m.t, m.p, at, name+strings.Repeat(".", m.rng.IntN(3000)))
			m.due[ticket], m.names[ticket] = at, name
		}
	case 4:
		ok, err := m.p.Delays().Cancel(ctx, some)
		require.NoError(m.t, err)
		m.look()
		_, waits := m.due[some]
		if ok {
			require.True(m.t, waits)
			delete(m.due, some)
		}
	case 5:
		at := m.clock.now() + m.rng.Int64N(2*24)*hours
		ok, err := m.p.Delays().Move(ctx, some, at)
		require.NoError(m.t, err)
		if ok {
			m.due[some] = at
		}
	}
}

// TestEveryDelayedMessageFiresOnceThroughRetention plays against a model: what waits and is not called off
// fires once and not before its time, while retention carries it on, through restarts, power cuts and lost
// checkpoints.
func TestEveryDelayedMessageFiresOnceThroughRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &carryModel{t: t, rng: rand.New(rand.NewPCG(soak.Seed(t), 1)), disk: vfs.NewMem(), due: map[uint64]int64{}, names: map[uint64]string{}, fired: map[string]bool{}}
		m.b = open(t, at(m.disk, &m.clock))
		m.p = small(t, m.b, time.Hour, 400<<10)
		carried := uint64(0)
		for step := range 250 {
			switch what := m.rng.IntN(12); what {
			case 6, 7:
				fill(t, m.p, "m", 1)
			case 8, 9:
				m.pass(m.rng.Int64N(3600) * second)
				tend(m.b)
			case 10, 11:
				carried += stat(t, m.b, "messages_carried")
				m.restart()
			default:
				m.change(what)
			}
			if step%5 == 0 {
				m.look()
				for _, ticket := range waiting2(t, m.p) {
					require.Contains(t, m.due, ticket, "step %d", step)
				}
			}
		}
		m.pass(10 * 24 * 3600 * second)
		require.Empty(t, m.due, "everything that waited has fired")
		require.Positive(t, carried+stat(t, m.b, "messages_carried"))
	})
}

// waiting2 is waiting for any number of tickets.
func waiting2(t testing.TB, p *Partition) (list []uint64) {
	for after := uint64(0); ; after = list[len(list)-1] {
		reply, err := p.Delays().List(&protocol.ScheduleList{After: after})
		require.NoError(t, err)
		for _, it := range reply.Items {
			list = append(list, it.Index)
		}
		if !reply.More {
			return list
		}
	}
}

// TestCancelsAndMovesRaceWithCarrying: a call that reports success has taken effect.
func TestCancelsAndMovesRaceWithCarrying(t *testing.T) {
	ctx := context.Background()
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 0)
	const n = 3000
	start := c.now()
	var tickets []uint64
	for i := range n / 100 {
		var runs protocol.Run
		for range 100 {
			r := delayed(t, start+24*3600*second, fmt.Sprint("v", i))
			runs.Bytes, runs.Frames, runs.Records, runs.Flags = append(runs.Bytes, r.Bytes...), runs.Frames+1, runs.Records+1, r.Flags
		}
		first, _, err := p.Schedule(runs, true)
		require.NoError(t, err)
		for k := range uint64(100) {
			tickets = append(tickets, first+k)
		}
	}
	fill(t, p, "m", 14)
	c.ns.Add(2 * 3600 * second)
	tended := make(chan struct{})
	go func() {
		defer close(tended)
		tend(b)
	}()
	cancelled, moved := map[uint64]bool{}, map[uint64]bool{}
	for i, ticket := range tickets {
		switch i % 10 {
		case 3:
			ok, err := p.Delays().Cancel(ctx, ticket)
			require.NoError(t, err)
			require.True(t, ok, "carrying does not take it away from anybody")
			cancelled[ticket] = true
		case 7:
			ok, err := p.Delays().Move(ctx, ticket, start+48*3600*second)
			require.NoError(t, err)
			require.True(t, ok)
			moved[ticket] = true
		}
	}
	<-tended
	tend(b)
	require.Positive(t, stat(t, b, "messages_carried"))
	require.Positive(t, p.PartLog().Start())
	require.NoError(t, b.Close())
	dropCheckpoints(t, disk, p.dir)
	b = open(t, at(disk, &c))
	p = obtain(t, b, "t")
	c.ns.Store(start + 25*3600*second)
	for len(waiting2(t, p)) > len(moved) {
		b.Tick()
	}
	require.NoError(t, p.Log().Sync(ctx))
	for _, ticket := range waiting2(t, p) {
		require.True(t, moved[ticket])
	}
	require.Len(t, firedValues(contents(t, p)), n-len(cancelled)-len(moved))
}

// meddled is an owner to whom something happens before a look at the book.
type meddled struct {
	delays.CarrierOwner
	at     int // the look
	meddle func()
}

func (m *meddled) View(f func(*delaystate.Book) error) error {
	if m.at--; m.at == 0 {
		m.meddle()
	}
	return m.CarrierOwner.View(f)
}

// TestWhatChangesBetweenReadingAndCarryingIsLeftAlone: a record is carried as it was read or not at all.
func TestWhatChangesBetweenReadingAndCarryingIsLeftAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := context.Background()
		disk := vfs.NewMem()
		var c clock
		b := open(t, at(disk, &c))
		p := small(t, b, time.Hour, 0)
		start := c.now()
		var tickets []uint64
		for i := range 5 {
			tickets = append(tickets, scheduleOne(t, p, start+int64(i+1)*second, fmt.Sprint("v", i)))
		}
		k := delays.Carrier{Log: p.Log(), Last: p.Log().Written().Index}
		k.Owner = &meddled{CarrierOwner: p.Inspect().Relocation(), at: 2, meddle: func() { // behind the reading
			ok, err := p.Delays().Cancel(ctx, tickets[1])
			require.NoError(t, err)
			require.True(t, ok)
			ok, err = p.Delays().Move(ctx, tickets[3], start+99*second)
			require.NoError(t, err)
			require.True(t, ok)
			c.ns.Store(start + second)
			until(t, "fired", func() bool { b.Tick(); return len(contents(t, p)) == 1 })
		}}
		require.NoError(t, k.Step())
		require.True(t, k.Done)
		require.Equal(t, 2, k.Count)
		require.Equal(t, []uint64{tickets[2], tickets[3], tickets[4]}, waiting(t, p))
		require.NoError(t, b.Close())
		dropCheckpoints(t, disk, p.dir)
		b = open(t, at(disk, &c))
		p = obtain(t, b, "t")
		for i, want := range map[uint64]int64{tickets[2]: 3, tickets[3]: 99, tickets[4]: 5} {
			require.NoError(t, p.Inspect().Relocation().View(func(book *delaystate.Book) error {
				ticket, _, here := book.Get(i)
				require.True(t, here)
				require.Equal(t, start+want*second, ticket.Due)
				require.Equal(t, i != tickets[3], ticket.Carried != 0)
				return nil
			}))
		}
		c.ns.Store(start + 98*second)
		until(t, "fired", func() bool { b.Tick(); return len(contents(t, p)) == 3 })
		require.Equal(t, []string{"v0", "v2", "v4"}, contents(t, p))
	})
}

// TestADelayedMessageThatCannotBeReadDoesNotHoldRetention: what cannot be read is lost when its segment goes, and said.
func TestADelayedMessageThatCannotBeReadDoesNotHoldRetention(t *testing.T) {
	disk := vfs.NewMem()
	var c clock
	b := open(t, at(disk, &c))
	p := small(t, b, time.Hour, 0)
	year := c.now() + 365*24*3600*second
	lost := scheduleOne(t, p, year, "this one rots")
	kept := scheduleOne(t, p, year, "kept")
	fill(t, p, "m", 2)
	require.NoError(t, b.Close())
	rot(t, disk, p.dir, "this one rots")
	b = open(t, at(disk, &c))
	p = obtain(t, b, "t")
	c.ns.Add(2 * 3600 * second)
	tend(b)
	require.Equal(t, []uint64{kept}, waiting(t, p))
	require.EqualValues(t, 1, stat(t, b, "messages_schedule_lost"))
	require.Positive(t, p.PartLog().Start())
	ok, err := p.Delays().Cancel(context.Background(), lost)
	require.NoError(t, err)
	require.False(t, ok)
}

// rot flips a byte of the first place in a log that holds text.
func rot(t testing.TB, disk vfs.FS, dir, text string) {
	t.Helper()
	list, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range list {
		if !strings.HasSuffix(e.Name, ".wal") {
			continue
		}
		f, err := disk.OpenWrite(dir + "/" + e.Name)
		require.NoError(t, err)
		size, err := f.Size()
		require.NoError(t, err)
		b := make([]byte, size)
		_, err = f.ReadAt(b, 0)
		require.NoError(t, err)
		if at := strings.Index(string(b), text); at >= 0 {
			_, err = f.WriteAt([]byte{b[at] ^ 1}, int64(at))
			require.NoError(t, err)
			require.NoError(t, f.Close())
			return
		}
		require.NoError(t, f.Close())
	}
	require.Fail(t, "nowhere", text)
}
