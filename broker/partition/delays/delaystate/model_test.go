package delaystate

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// modelEntry is an entry of the model: a sorted slice of these is the specification of a Wheel.
type modelEntry struct {
	due    int64
	value  uint64 // rises with insertions
	handle Handle
}

type wheelModel struct {
	t     *testing.T
	rnd   *rand.Rand
	wheel Wheel
	list  []modelEntry // by due, value
	dead  [256]Handle
	value uint64
	now   int64
	fires int
}

func (m *wheelModel) find(e modelEntry) (int, bool) {
	return slices.BinarySearchFunc(m.list, e, func(a, b modelEntry) int {
		return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.value, b.value))
	})
}

// delay of any scale, now and then negative.
func (m *wheelModel) delay() int64 {
	d := m.rnd.Int64N(1 << (10 + m.rnd.IntN(49)))
	switch m.rnd.IntN(10) {
	case 0:
		return -d
	case 1:
		return 1 << (level0Bits + 6*m.rnd.IntN(4)) * tick
	}
	return d
}

func (m *wheelModel) insert() {
	due := m.now + m.delay()
	if m.rnd.IntN(4) == 0 && len(m.list) != 0 {
		due = m.list[m.rnd.IntN(len(m.list))].due
	}
	m.value++
	e := modelEntry{due: due, value: m.value, handle: m.wheel.Insert(due, m.value)}
	i, _ := m.find(e)
	m.list = slices.Insert(m.list, i, e)
}

func (m *wheelModel) cancel() {
	h := m.dead[m.rnd.IntN(len(m.dead))]
	require.False(m.t, m.wheel.Cancel(h))
	if len(m.list) == 0 {
		return
	}
	i := m.rnd.IntN(len(m.list))
	e := m.list[i]
	if due, ok := m.wheel.Due(e.handle); !ok || due != e.due {
		require.Failf(m.t, "Due", "%d, %t of %+v", due, ok, e)
	}
	require.True(m.t, m.wheel.Cancel(e.handle))
	m.bury(i)
}

func (m *wheelModel) bury(i int) {
	m.dead[m.rnd.IntN(len(m.dead))] = m.list[i].handle
	m.list = slices.Delete(m.list, i, i+1)
}

// first is the position of the entry that has to fire next; −1 when none has.
func (m *wheelModel) first() int {
	if len(m.list) > 0 && m.list[0].due <= m.now {
		return 0
	}
	return -1
}

func (m *wheelModel) advance() {
	switch m.rnd.IntN(20) {
	case 0:
		m.now = max(0, m.now-m.delay())
	case 1:
		m.now += m.rnd.Int64N(100 * tick)
	case 2:
		m.now = max(m.now, min(m.wheel.Next(), somewhere+int64(protocol.MaxDelay))) // a sleeper wakes
	case 3:
		m.now = min(m.now+max(0, m.delay()), somewhere+int64(protocol.MaxDelay))
	default:
		m.now += m.rnd.Int64N(2 * tick)
	}
	most := m.rnd.IntN(200)
	n := 0
	more := m.wheel.Advance(m.now, most, func(value uint64, due int64) {
		n++
		i := m.first()
		if i < 0 || m.list[i].value != value || m.list[i].due != due {
			require.Failf(m.t, "fired", "%d due %d at %d, model has %d of %d", value, due, m.now, i, len(m.list))
		}
		m.bury(i)
		if m.rnd.IntN(8) == 0 {
			m.insert()
			m.cancel()
		}
	})
	m.fires += n
	if n < most {
		require.Negative(m.t, m.first(), "fired less than is due")
	}
	require.Equal(m.t, m.first() >= 0, more)
}

func (m *wheelModel) check() {
	require.Equal(m.t, len(m.list), m.wheel.Len())
	next := m.wheel.Next()
	if len(m.list) == 0 {
		require.EqualValues(m.t, math.MaxInt64, next)
	} else if next > m.list[0].due {
		require.Failf(m.t, "Next", "%d, first is due at %d", next, m.list[0].due)
	}
}

func TestWheelAgreesWithASortedSlice(t *testing.T) {
	operations := 320_000
	if testing.Short() {
		operations /= 8
	}
	operations = soak.Steps(t, operations)
	m := &wheelModel{t: t, rnd: rand.New(rand.NewPCG(soak.Seed(t), 1)), now: somewhere}
	for n := 0; n < operations; n++ {
		switch r := m.rnd.IntN(16); {
		case r < 9 && len(m.list) < 2000:
			m.insert()
		case r < 13:
			m.cancel()
		default:
			m.advance()
			m.check()
		}
	}
	require.Greater(t, m.fires, operations/100)
}
