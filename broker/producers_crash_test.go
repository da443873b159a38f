package broker

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// image is what a power cut left, and what a producer knew then.
type image struct {
	disk   *vfs.Mem
	offers int      // batches that were sent
	acked  []uint64 // offsets of those that were acknowledged
}

// resent is batch i of the producer whose life is cut.
func resent(t testing.TB, i int) storage.Entry {
	pre := protocol.Prelude{}
	if i%4 == 1 {
		pre = protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.LaneHigh}
	}
	return numbered(t, pre, 7, 0, uint32(2*i), 2)
}

// TestResentAfterAPowerCutIsThereOnce cuts the power at every sync of the life of a producer. It
// then sends everything again that it knows to be the last, as a client does: what was acknowledged
// is at the offset that the ACK said, and nothing is there twice.
//
// Reported elsewhere (nats-server#6415): a retry is dropped as a duplicate of a message that was not stored.
func TestResentAfterAPowerCutIsThereOnce(t *testing.T) {
	const batches = 30
	disk := vfs.NewMem()
	var mu sync.Mutex
	var images []image
	var now image
	rng := rand.New(rand.NewPCG(3, 3))
	disk.OnSync(func(string, string) {
		mu.Lock()
		defer mu.Unlock()
		images = append(images, image{disk.Crash(rng), now.offers, slices.Clone(now.acked)})
	})
	b := open(t, options(disk))
	p := obtain(t, b, "t")
	for i := 0; i < batches; i += 2 {
		mu.Lock()
		now.offers = i + 2
		mu.Unlock()
		runs := []storage.Entry{resent(t, i), plainly(t, 8, 0, uint32(i/2), 1), resent(t, i+1)}
		for _, r := range p.AppendOnce(runs, true, nil) {
			require.NoError(t, r.Err)
			require.NoError(t, p.PartLog().WaitDurable(context.Background(), r.Index))
		}
		mu.Lock()
		now.acked = append(now.acked, runs[0].Base, runs[2].Base)
		mu.Unlock()
		if i%10 == 0 {
			require.NoError(t, p.Checkpoints().Save(true))
		}
	}
	require.NoError(t, b.Close())
	disk.OnSync(nil)
	require.Greater(t, len(images), batches/2)
	for _, im := range images {
		im.resend(t)
	}
}

// resend opens an image and sends the last batches again.
func (im *image) resend(t *testing.T) {
	b, err := Open(options(im.disk))
	require.NoError(t, err)
	p := obtain(t, b, "t")
	offsets := map[int]uint64{}
	for i := max(0, im.offers-protocol.RememberedBatches); i < im.offers; i++ { // it had no more than that under way
		e := []storage.Entry{resent(t, i)}
		r := p.AppendOnce(e, true, nil)[0]
		require.NoError(t, r.Err, "batch %d of %d, %d acknowledged", i, im.offers, len(im.acked))
		require.NoError(t, p.PartLog().WaitDurable(context.Background(), r.Index))
		offsets[i] = e[0].Base
		if r.Parts != nil {
			require.Len(t, r.Parts, 1)
			offsets[i] = r.Parts[0].Base
		}
		if i < len(im.acked) {
			require.Equal(t, im.acked[i], offsets[i])
			require.NotNil(t, r.Parts)
		}
	}
	count := map[string]int{}
	list := contents(t, p)
	for _, v := range list {
		count[v]++
		require.Equal(t, 1, count[v], v)
	}
	for i := range im.offers {
		require.Equal(t, 1, count[fmt.Sprintf("7.0.%d", 2*i)], "batch %d of %d", i, im.offers)
	}
	for i, offset := range offsets {
		require.Equal(t, fmt.Sprintf("7.0.%d", 2*i), list[offset])
	}
	require.NoError(t, b.Close())
}

// TestASuffixThatWasOnlyWrittenIsMissedAndSentAgain cuts the power under a topic whose floor is
// written: what the log has lost its producers have not sent.
func TestASuffixThatWasOnlyWrittenIsMissedAndSentAgain(t *testing.T) {
	disk := vfs.NewMem()
	o := options(disk)
	o.Topic = protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}
	o.WriteBehindInterval = time.Hour
	p := obtain(t, open(t, o), "t")
	send(t, p, plainly(t, 7, 0, 0, 1))
	for i := range uint32(5) {
		require.NoError(t, p.AppendOnce([]storage.Entry{plainly(t, 7, 0, 1+i, 1)}, false, nil)[0].Err)
	}
	lost := false
	for seed := range uint64(20) {
		o.FS = disk.Crash(rand.New(rand.NewPCG(seed, seed)))
		q := obtain(t, open(t, o), "t")
		end := uint32(q.PartLog().Visible().Offset)
		if end < 6 {
			lost = true
			require.Equal(t, []string{fmt.Sprintf("OUT_OF_SEQUENCE from %d", end)}, send(t, q, plainly(t, 7, 0, 6, 1)), "a gap is not filled by what comes behind it")
		}
		for i := end; i < 7; i++ {
			require.Equal(t, []string{fmt.Sprintf("[%d+1]", i)}, send(t, q, plainly(t, 7, 0, i, 1)))
		}
		require.Len(t, contents(t, q), 7)
	}
	require.True(t, lost, "no crash lost anything")
}

func TestAWrittenDuplicateIsMadeDurableWhereThatIsAsked(t *testing.T) {
	o := options(vfs.NewMem())
	o.Topic = protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}
	o.WriteBehindInterval = time.Hour
	p := obtain(t, open(t, o), "t")
	require.NoError(t, p.AppendOnce([]storage.Entry{plainly(t, 7, 0, 0, 1)}, false, nil)[0].Err)
	require.Zero(t, p.Log().Durable().Index)
	r := p.AppendOnce([]storage.Entry{plainly(t, 7, 0, 0, 1)}, true, nil)[0]
	require.EqualValues(t, 1, r.Index)
	ctx, done := context.WithTimeout(context.Background(), 2*time.Minute) // for who breaks it
	defer done()
	require.NoError(t, p.PartLog().WaitDurable(ctx, r.Index))
}

func TestDuplicatesOfConcurrentConnectionsAreThereOnce(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	const senders, batches = 4, 100
	var offsets [senders][batches]uint64
	var joined sync.WaitGroup
	for s := range senders {
		joined.Go(func() {
			for i := 0; i < batches; {
				e := []storage.Entry{numbered(t, protocol.Prelude{Flags: protocol.FlagLane, Lane: protocol.Lane(i % 2)}, 7, 0, uint32(i), 1)}
				r := p.AppendOnce(e, false, nil)[0]
				if r.Err != nil { // too old: the others are far ahead
					if code.Of(r.Err).From <= uint64(i) {
						panic(r.Err)
					}
					offsets[s][i] = 1 << 63
				} else {
					offsets[s][i] = e[0].Base
					if r.Parts != nil {
						offsets[s][i] = r.Parts[0].Base
					}
				}
				i++
			}
		})
		joined.Go(func() {
			for range batches {
				if err := p.Checkpoints().Save(true); err != nil {
					panic(err)
				}
			}
		})
	}
	joined.Wait()
	require.NoError(t, p.Log().Sync(context.Background()))
	list := contents(t, p)
	require.Len(t, list, batches)
	for s := range senders {
		for i, offset := range offsets[s] {
			if offset != 1<<63 {
				require.Equal(t, fmt.Sprintf("7.0.%d", i), list[offset])
			}
		}
	}
}

// TestTheTableOfARestartIsThatOfTheLog lives random lives with restarts, in which checkpoints are
// there and are not, and compares with a model that has a map of all sequences.
func TestTheTableOfARestartIsThatOfTheLog(t *testing.T) {
	for seed := range uint64(12) {
		l := life{T: t, rng: rand.New(rand.NewPCG(seed, 11)), disk: vfs.NewMem(), there: map[string]uint64{}, now: map[uint64]*reached{}}
		l.open()
		for id := range uint64(4) {
			l.now[id+1] = &reached{}
		}
		for range 150 {
			l.clock.ns.Add(1000)
			l.step(1 + l.rng.Uint64N(4))
		}
		require.NoError(t, l.p.Log().Sync(context.Background()))
		list := contents(t, l.p)
		require.Len(t, list, len(l.there))
		for value, offset := range l.there {
			require.Equal(t, value, list[offset])
		}
	}
}

// life is a random life of a partition with four producers.
type life struct {
	*testing.T
	rng   *rand.Rand
	disk  *vfs.Mem
	full  atomic.Bool
	clock clock
	b     *Broker
	p     *Partition
	there map[string]uint64   // values and their offsets
	now   map[uint64]*reached // by producer
}

// reached is how far a producer got.
type reached struct {
	epoch uint16
	next  uint32
}

func (l *life) open() {
	l.b = open(l, at(fillable(l.disk, &l.full), &l.clock))
	l.p = obtain(l, l.b, "t")
}

func (l *life) step(id uint64) {
	s := l.now[id]
	switch x := l.rng.IntN(20); x {
	case 0:
		epoch, err := l.p.Producers().Init(context.Background(), protocol.ProducerInit{ProducerID: id})
		require.NoError(l, err)
		require.Greater(l, epoch, s.epoch)
		*s = reached{epoch: epoch}
	case 1:
		table := l.p.table()
		l.full.Store(true)
		require.Error(l, l.p.AppendOnce([]storage.Entry{plainly(l, id, s.epoch, s.next, 2)}, true, nil)[0].Err)
		l.full.Store(false)
		require.Equal(l, table, l.p.table())
	case 2:
		require.NoError(l, l.p.Checkpoints().Save(true))
	case 3:
		l.restart()
	default:
		var pre protocol.Prelude
		if x == 4 {
			pre = protocol.Prelude{Flags: protocol.FlagExpireAt, ExpireAt: 1 << 62}
		}
		n, first := 1+l.rng.IntN(3), s.next
		if x > 14 {
			first -= min(first, uint32(n)) // again
		}
		l.send(numbered(l, pre, id, s.epoch, first, n), id, first, n)
	}
}

// restart ends the broker in order or not, with or without a checkpoint.
func (l *life) restart() {
	table := l.p.table()
	if l.rng.IntN(2) == 0 {
		require.NoError(l, l.b.Close())
	} else {
		l.disk = l.disk.CrashClean()
	}
	if l.rng.IntN(2) == 0 {
		dropCheckpoints(l.T, l.disk, l.p.topic.dir+"/0")
	}
	l.open()
	require.Equal(l, table, l.p.table())
}

// send appends a batch of n records, new or again.
func (l *life) send(e storage.Entry, id uint64, first uint32, n int) {
	s, runs := l.now[id], []storage.Entry{e}
	r := l.p.AppendOnce(runs, true, nil)[0]
	if r.Err != nil {
		require.ErrorIs(l, r.Err, protocol.OutOfSequence)
		require.NotEqual(l, s.next, first)
		return
	}
	base := runs[0].Base
	if r.Parts != nil {
		base = r.Parts[0].Base
	}
	require.Equal(l, r.Parts == nil, first == s.next)
	for i := range uint32(n) {
		value := fmt.Sprintf("%d.%d.%d", id, s.epoch, first+i)
		if old, ok := l.there[value]; ok {
			require.Equal(l, old, base+uint64(i))
		}
		l.there[value] = base + uint64(i)
	}
	s.next = max(s.next, first+uint32(n))
}
