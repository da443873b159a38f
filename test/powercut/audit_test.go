package powercut

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/scan"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// audit compares what a broker finds on an image with what was known when it was taken.
type audit struct {
	t     testing.TB
	note  string
	known *known
	rng   *rand.Rand
	disk  *vfs.Mem
	clock atomic.Int64
	b     *broker.Broker
	start map[string]uint64 // greatest first offsets that retention may have left
	lives []*broker.Broker  // to be closed
	room  *room

	failed bool // an operation of the disk was made to fail
}

// room is memory to read into, which one audit leaves to the next.
type room struct{ buf []byte }

// take returns size bytes with anything in them, which are valid until free.
func (r *room) take(size int) []byte {
	at := len(r.buf)
	r.buf = slices.Grow(r.buf, size)[:at+size]
	return r.buf[at:]
}

func (r *room) free() { r.buf = r.buf[:0] }

// brisk is a test that does not look up its callers for each assertion that holds. One that fails
// prints them all the same.
type brisk struct{ testing.TB }

func (brisk) Helper() {}

// record is a message as it was read.
type record struct {
	offset    uint64
	key       string
	value     string
	tombstone bool
}

// read returns what there is of a partition, with its archive when history says so.
func (a *audit) read(p *broker.Partition, history bool) (list []record) {
	s := p.Reader().Stretch(history)
	c, err := s.Seek(s.Start())
	require.NoError(a.t, err, a.note)
	for {
		section, err := p.Reader().Next(&c, protocol.NoStop, 1<<20)
		require.NoError(a.t, err, a.note)
		if section.Size == 0 {
			return list
		}
		a.room.free()
		b := a.room.take(int(section.Size))
		n, err := section.File().ReadAt(b, section.Pos())
		require.Equal(a.t, len(b), n, err)
		section.Release()
		for len(b) > 0 {
			n, err := protocol.CheckStored(b, protocol.MaxDataFrame)
			if err != nil {
				a.t.Fatal(a.note, err)
			}
			for it := protocol.Records(protocol.Frame(b[:n])); it.Next(); {
				r := it.Record
				list = append(list, record{r.Offset, string(r.Key), a.known.text(r.Value), r.Value == nil})
			}
			b = b[n:]
		}
	}
}

// open opens the image, and what is left when the power is cut again at once, or the broker killed:
// a recovery changes nothing of what another one left.
func (a *audit) open() {
	b := a.life(a.disk)
	switch a.rng.IntN(4) {
	case 0:
		left := a.disk.CrashClean()
		a.room.free()
		before := tree(a.t, left, a.room)
		a.life(left)
		sameTree(a.t, before, tree(a.t, left, a.room), a.note)
	case 1:
		left := a.disk.Crash(a.rng)
		a.disk, a.note = left, a.note+", and again when it was open"
		b = a.life(left)
	}
	a.b = b
}

// life opens a broker until the audit ends.
func (a *audit) life(disk *vfs.Mem) *broker.Broker {
	o := optionsOf(disk, &a.clock)
	o.Upkeep = -1 // the audit is of recovery; a sweep at start would compact and expire
	b, err := broker.Open(o)
	require.NoError(a.t, err, a.note)
	a.lives = append(a.lives, b)
	synctest.Wait()
	return b
}

// epochs is the epoch in a manifest.
var epochs = regexp.MustCompile(`"epoch": \d+,`)

// tree returns every file of a disk but those that count the lives of brokers, and but for what each
// start may count up in a manifest: the epoch, as nobody can know what was only written.
func tree(t testing.TB, disk *vfs.Mem, room *room) map[string][]byte {
	files := map[string][]byte{}
	var walk func(dir string)
	walk = func(dir string) {
		list, err := disk.ReadDir(dir)
		require.NoError(t, err)
		for _, e := range list {
			name := strings.TrimPrefix(dir+"/"+e.Name, "./")
			if name == "LOCK" || strings.HasPrefix(name, "NODE") || e.Name == "MANIFEST.prev" {
				continue
			}
			if e.Dir {
				files[name+"/"] = nil
				walk(name)
				continue
			}
			f, err := disk.Open(name)
			require.NoError(t, err)
			b := room.take(int(e.Size))
			if len(b) > 0 {
				_, err = f.ReadAt(b, 0)
				require.NoError(t, err)
			}
			require.NoError(t, f.Close())
			switch {
			case e.Name == "MANIFEST":
				_, b, _ = bytes.Cut(b, []byte{'\n'})
				b = epochs.ReplaceAll(b, nil)
			case strings.HasSuffix(name, ".idx"): // the room behind the entries of one that is written
				b = scan.TrimZeros(b)
			}
			files[name] = b
		}
	}
	walk(".")
	return files
}

// lastIndex tells whether name is the index of a last segment.
func lastIndex(files map[string][]byte, name string) bool {
	if path.Ext(name) != ".idx" {
		return false
	}
	for other := range files {
		if other > name && path.Ext(other) == ".idx" && path.Dir(other) == path.Dir(name) {
			return false
		}
	}
	return true
}

func sameTree(t testing.TB, before, after map[string][]byte, note string) {
	for name, b := range before {
		now, ok := after[name]
		require.True(t, ok, "%s: a second recovery takes %s away", note, name)
		if !bytes.Equal(b, now) {
			if len(b) > 0 && lastIndex(before, name) && bytes.HasPrefix(now, b[:len(b)-1]) {
				continue // it lacked entries, or flags of its last one, which the first had not written yet
			}
			i := 0
			for i < min(len(b), len(now)) && b[i] == now[i] {
				i++
			}
			t.Fatalf("%s: a second recovery changes %s, of %d bytes and now %d, at %d: %.200q, %.200q", note, name, len(b), len(now), i, b[i:], now[i:])
		}
	}
	for name := range after {
		_, ok := before[name]
		require.True(t, ok, "%s: a second recovery makes %s", note, name)
	}
}

// run audits everything.
func (a *audit) run() {
	defer func() {
		for _, b := range a.lives {
			assert.NoError(a.t, b.Close(), a.note)
		}
	}()
	a.open()
	a.topics()
	for _, topic := range []string{jobs, loose, table, grave} {
		if p := a.part(topic); p != nil {
			a.groups(p)
			switch topic {
			case table:
				a.table(p)
			case grave:
				a.once(grave, a.read(p, false))
			case jobs:
				a.early(a.log(topic, p))
			default:
				a.log(topic, p)
			}
		}
	}
	p := a.part(jobs)
	if p == nil {
		return
	}
	numbers := a.producer(p)
	for range 2 { // leases end, then the pauses behind them
		a.clock.Add(3600 * second)
		settleDown(a.b)
	}
	there := a.jobs(p)
	for n := range numbers {
		require.True(a.t, there[numberedValue(n)], "%s: number %d of %d", a.note, n, numbers)
	}
	a.delays(there)
	a.queue(p)
}

// part returns the partition of a topic, nil when there is none and none was acknowledged.
func (a *audit) part(topic string) *broker.Partition {
	tp, err := a.b.Topic(topic)
	if err != nil {
		require.NotEqual(a.t, factMade, a.known.topics[topic], "%s: topic %s: %v", a.note, topic, err)
		return nil
	}
	p, err := tp.Partition(0)
	require.NoError(a.t, err, a.note)
	require.NoError(a.t, p.PartLog().Trouble(), a.note)
	require.Zero(a.t, p.PartLog().Damaged(), a.note)
	return p
}

// topics: what was made is there, what was deleted is not.
func (a *audit) topics() {
	for name, k := range a.known.topics {
		_, err := a.b.Topic(name)
		switch k {
		case factMade:
			require.NoError(a.t, err, a.note)
		case factDeleted:
			require.Error(a.t, err, "%s: topic %s came back", a.note, name)
		}
	}
}

// once: everything in a list is there once and was sent, and nothing of it was refused.
func (a *audit) once(topic string, list []record) {
	seen := make(map[string]bool, len(list))
	sent := a.known.sent[topic]
	if topic == grave {
		sent = a.known.sent[jobs]
	}
	for _, r := range list {
		if r.tombstone {
			continue
		}
		switch { // not with require, whose arguments would be allocated for each record
		case !sent[r.value]:
			a.t.Fatalf("%s: %s/%d holds %.40q, which was not sent", a.note, topic, r.offset, r.value)
		case a.known.refused[r.value]:
			a.t.Fatalf("%s: %s/%d holds %.40q, which was refused", a.note, topic, r.offset, r.value)
		case seen[r.value]:
			a.t.Fatalf("%s: %.40q is twice in %s", a.note, r.value, topic)
		}
		seen[r.value] = true
	}
}

// log: what was acknowledged as durable is there, at its offset; the offsets have no gap; what was only
// written is a prefix of what was acknowledged, short of no more than may wait for a flush, and a loss
// is told by the epoch.
func (a *audit) log(topic string, p *broker.Partition) []record {
	list := a.read(p, true)
	a.once(topic, list)
	for i, r := range list {
		if r.offset != uint64(i) {
			a.t.Fatalf("%s: %s has a gap: %d where %d would be", a.note, topic, r.offset, i)
		}
	}
	end := p.PartLog().Visible().Offset
	require.EqualValues(a.t, len(list), end, "%s: %s", a.note, topic)
	if !a.failed { // a step that was refused may be on the disk all the same
		require.LessOrEqual(a.t, p.PartLog().Start(), a.start[topic], "%s: %s", a.note, topic)
	}
	require.GreaterOrEqual(a.t, end, a.known.durable[topic], "%s: %s lost what was durable", a.note, topic)
	lost := 0
	for _, o := range a.known.offsets(topic) {
		if o >= end {
			lost += len(a.known.at[topic][o])
			continue
		}
		if want := a.known.at[topic][o]; list[o].value != want {
			a.t.Fatalf("%s: %s/%d is %.40q, not %.40q", a.note, topic, o, list[o].value, want)
		}
	}
	require.LessOrEqual(a.t, lost, writeBehind+3*(24<<10), "%s: %s lost more than may wait for a flush", a.note, topic)
	if lost > 0 {
		require.Positive(a.t, p.PartLog().Epoch(), "%s: %s lost something and does not say so", a.note, topic)
		_, err := p.Reader().Stretch(false).Resolve(protocol.At(end + 1))
		require.Equal(a.t, protocol.LostSuffix, code.Of(err).Code, "%s: %v", a.note, err)
	}
	return list
}

// groups: no position lies behind the end, and none that was acknowledged is lost.
func (a *audit) groups(p *broker.Partition) {
	at, _ := p.Groups().Committed(readers)
	end := p.PartLog().Visible().Offset
	require.LessOrEqual(a.t, at, end, "%s: a group is behind the end", a.note)
	require.GreaterOrEqual(a.t, at, min(end, a.known.committed[p.Topic().Name()+"/"+readers]), "%s: a commit is lost", a.note)
}

// table: the latest message of each key is there, and all others are in their order.
func (a *audit) table(p *broker.Partition) {
	list := a.read(p, false)
	a.once(table, list)
	got := map[string]record{}
	for i, r := range list {
		require.True(a.t, i == 0 || list[i-1].offset < r.offset, a.note)
		got[r.key] = r
		if v, ok := a.known.at[table][r.offset]; ok {
			require.Equal(a.t, v, r.value, "%s: table/%d", a.note, r.offset)
		}
	}
	for key, want := range a.known.latest {
		r, ok := got[key]
		switch {
		case !ok:
			require.True(a.t, want.tombstone, "%s: the latest message of %s, %d, is gone", a.note, key, want.offset)
		default:
			require.GreaterOrEqual(a.t, r.offset, want.offset, "%s: an older message of %s is its latest again", a.note, key)
		}
	}
}

// early: nothing has fired before its time.
func (a *audit) early(list []record) {
	for _, r := range list {
		if d := a.known.delays[r.value]; d != nil {
			require.LessOrEqual(a.t, d.due, a.clock.Load(), "%s: %.40q is early", a.note, r.value)
		}
	}
}

// producer sends again what the numbered producer sent last, whether it was answered or not, and returns
// how many numbers there are: each is there once.
func (a *audit) producer(p *broker.Partition) uint32 {
	sent := uint32(0)
	for a.known.sent[jobs][numberedValue(sent)] {
		sent++
	}
	for n := sent - min(sent, 3); n < sent; n++ {
		pre := protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: producer, FirstSequence: n}
		e := []storage.Entry{{Run: run(a.t, pre, nil, []string{numberedValue(n)})}}
		r := p.AppendOnce(e, true, nil)[0]
		require.NoError(a.t, r.Err, "%s: number %d of %d", a.note, n, sent)
		require.NoError(a.t, durable(p, r.Index), a.note)
	}
	return sent
}

// jobs are the values that there are, each once.
func (a *audit) jobs(p *broker.Partition) map[string]bool {
	list := a.read(p, true)
	a.once(jobs, list)
	there := make(map[string]bool, len(list))
	for _, r := range list {
		there[r.value] = true
	}
	return there
}

// delays: whatever was to fire has fired once, now that its time is over, and nothing that was called off.
func (a *audit) delays(there map[string]bool) {
	for v, d := range a.known.delays {
		switch {
		case d.calledOff:
			require.False(a.t, there[v], "%s: %.40q was called off and fired", a.note, v)
		case !d.calling:
			require.True(a.t, there[v], "%s: %.40q never fired", a.note, v)
		}
	}
}

// queue: the account is balanced; what was acked does not come back, what was declared dead is among the
// dead letters, and everything else that is kept is handed out.
func (a *audit) queue(p *broker.Partition) {
	info, err := p.Topic().Subscription(&protocol.SubscriptionName{Name: workers})
	if err != nil {
		require.False(a.t, a.known.queue, "%s: %v", a.note, err)
		return
	}
	require.True(a.t, info.Counts.Balanced() && info.Counts.Filtered() == 0, "%s: %+v", a.note, info.Counts)
	require.Equal(a.t, p.PartLog().Visible().Offset-a.known.queueStart, info.Counts.Accepted, a.note)
	c, err := consume(p, 99)
	require.NoError(a.t, err, a.note)
	defer c.Close()
	out := map[uint64]bool{}
	for {
		grants, _, err := c.Lease(1000, nil)
		require.NoError(a.t, err, a.note)
		if len(grants) == 0 {
			break
		}
		for _, g := range grants {
			for o := g.Base; o < g.End(); o++ {
				if out[o] || a.known.acked[o] || a.known.dead[o] {
					a.t.Fatalf("%s: job %d is handed out: twice %t, acked %t, dead %t", a.note, o, out[o], a.known.acked[o], a.known.dead[o])
				}
				out[o] = true
			}
		}
	}
	for o, end := p.PartLog().Start(), p.PartLog().Visible().Offset; o < end; o++ {
		if !out[o] && !a.known.settling[o] {
			a.t.Fatalf("%s: job %d is not handed out", a.note, o)
		}
	}
	info, err = p.Topic().Subscription(&protocol.SubscriptionName{Name: workers})
	require.NoError(a.t, err, a.note)
	require.True(a.t, info.Counts.Balanced() && info.Counts.Filtered() == 0, "%s: %+v", a.note, info.Counts)
	require.EqualValues(a.t, len(out), info.Counts.Leased, a.note)
	require.GreaterOrEqual(a.t, info.Counts.Acked, uint64(len(a.known.acked)), a.note)
	letters := map[string]bool{}
	if d := a.part(grave); d != nil {
		list := a.read(d, false)
		a.once(grave, list)
		for _, r := range list {
			letters[r.value] = true
		}
	}
	for o := range a.known.dead {
		if a.failed && o < p.PartLog().Start() { // retention took it while its letter could not be written: it has expired
			continue
		}
		require.True(a.t, letters[a.known.at[jobs][o]] || a.known.at[jobs][o] == "", "%s: dead job %d is no dead letter", a.note, o)
	}
	a.again()
}

// again: maintenance and compaction go on on what was left, and take nothing that counts.
func (a *audit) again() {
	if a.rng.IntN(8) > 0 {
		return
	}
	for range 2 {
		a.b.Tend(context.Background())
		a.b.Compact(context.Background())
	}
	a.note = fmt.Sprint(a.note, ", after maintenance")
	if p := a.part(table); p != nil {
		a.table(p)
	}
	if p := a.part(jobs); p != nil {
		list := a.read(p, true)
		a.once(jobs, list)
		require.EqualValues(a.t, p.PartLog().Visible().Offset, len(list), a.note)
	}
}
