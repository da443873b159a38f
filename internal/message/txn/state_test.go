package txn

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

var out = Target{Topic: "out", ID: 7}

// frames returns one frame for each value. A value that starts with "d" is delayed.
func frames(t testing.TB, values ...string) []byte {
	var all []byte
	for _, v := range values {
		var b Builder
		var p protocol.Prelude
		if v[0] == 'd' {
			p = protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1}
		}
		require.NoError(t, b.Add(out, p, nil, []byte(v), nil))
		all = append(all, b.Shares()[0].Frames...)
	}
	return all
}

// stamped appends the first n frames of b to log.
func stamped(log []protocol.Frame, b []byte, n int) []protocol.Frame {
	for ; len(b) > 0 && n > 0; n-- {
		var f protocol.Frame
		f, b = cutFrame(b)
		(&protocol.Stamp{Index: uint64(len(log) + 1)}).Apply(f)
		log = append(log, f)
	}
	return log
}

func TestTargetStoresEachFrameOnceWhereverAppendsAreCut(t *testing.T) {
	d := &Delivery{Source{1, 2}, []Parcel{{5, frames(t, "a", "d1", "b")}, {9, frames(t, "d2", "c")}}}
	const whole = 7
	for first := range whole + 1 {
		for second := range whole + 1 {
			var log []protocol.Frame
			for _, kept := range []int{first, second, whole, whole} {
				var m Marks
				for _, f := range log {
					require.NoError(t, m.Replay(f))
				}
				_, m, err := Restore(AppendSnapshot(nil, 1, &Outbox{serial: 1}, &m), 1)
				require.NoError(t, err)
				run, err := m.Missing(d)
				require.NoError(t, err)
				log = stamped(log, run.Bytes, kept)
				log = stamped(log, protocol.AppendFired(nil, frames(t, "fired"), 1), 1) // takes an announced place
			}
			var values []string
			for _, f := range log {
				if f.Opcode() == protocol.ControlSchedule {
					f = f.Body()
				}
				if it := protocol.Records(f); f.Opcode() == protocol.ControlNone && it.Next() && string(it.Record.Value) != "fired" {
					values = append(values, string(it.Record.Value))
				}
			}
			require.Equal(t, []string{"a", "d1", "b", "d2", "c"}, values, "cut after %d and %d frames", first, second)
		}
	}
}

func TestOutboxIsRebuiltExceptInACopyOfItsTopic(t *testing.T) {
	other := Target{Topic: "other", ID: 8, Partition: 3}
	done, _ := AppendDone(nil, []Done{{out, 10}})
	log := []protocol.Frame{
		(&Record{Source: 1, Serial: 10, Session: 4, Sequence: 1, Shares: []Share{{out, frames(t, "a")}, {other, frames(t, "b")}}}).Frame(),
		(&Record{Source: 1, Serial: 11, Session: 4, Sequence: 2, Shares: []Share{{out, frames(t, "c")}}}).Frame(),
		done,
	}
	var replayed, copied Outbox
	for _, f := range log {
		_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
		require.NoError(t, err)
		require.NoError(t, replayed.Replay(f, 1))
		require.NoError(t, copied.Replay(f, 2))
	}
	snapshot := AppendSnapshot(nil, 1, &replayed, new(Marks))
	o, _, err := Restore(snapshot, 1)
	require.NoError(t, err)
	require.Equal(t, []Parcel{{11, frames(t, "c")}}, o.Next(out))
	require.Equal(t, []Parcel{{10, frames(t, "b")}}, o.Next(other))
	serial, err := o.Repeats(&Request{Session: 4, Sequence: 2})
	require.NoError(t, err)
	require.EqualValues(t, 11, serial)
	_, err = o.Repeats(&Request{Session: 4, Sequence: 1})
	require.ErrorIs(t, err, protocol.OutOfSequence)
	serial, err = o.Admit(new(Request), 3)
	require.NoError(t, err)
	require.EqualValues(t, 12, serial, "the clock was set back")

	require.Zero(t, copied.Len())
	o, _, err = Restore(snapshot, 2)
	require.NoError(t, err)
	require.Zero(t, o.Bytes())
}

func TestOutboxBounds(t *testing.T) {
	var o Outbox
	big := Request{Shares: []Share{{out, make([]byte, MaxPending/2)}}}
	o.Add(&Record{Serial: 1, Shares: big.Shares}, 0)
	_, err := o.Admit(&big, 0)
	require.ErrorIs(t, err, protocol.Throttled)
	o.Finish(Done{out, 1})
	_, err = o.Admit(&big, 0)
	require.NoError(t, err)

	for id := range uint64(MaxSessions) {
		o.Add(&Record{Serial: 2 + id, Session: 1 + id}, 0)
	}
	_, err = o.Admit(&Request{Session: 1, Sequence: 1}, int64(MaxRetry))
	require.NoError(t, err, "a known session needs no room")
	_, err = o.Admit(&Request{Session: MaxSessions + 1}, int64(sessionMemory))
	require.ErrorIs(t, err, protocol.Throttled, "no session is forgotten early")
	_, err = o.Admit(&Request{Session: MaxSessions + 1}, int64(sessionMemory+time.Minute))
	require.NoError(t, err)
}

func TestClockStepForgetsNoRecentSession(t *testing.T) {
	const start, step = int64(1000 * time.Hour), int64(192 * time.Hour)
	for name, times := range map[string][3]int64{
		"ahead":                {start, start, start + step},
		"ahead and corrected":  {start, start + step, start},
		"behind and corrected": {start, start - step, start},
	} {
		t.Run(name, func(t *testing.T) {
			var before Outbox
			const sessions = 4 * keptSessions
			for id := range uint64(sessions) {
				before.Add(&Record{Serial: 1 + id, Session: 1 + id}, times[2*id/sessions])
			}
			restored, _, err := Restore(AppendSnapshot(nil, 1, &before, new(Marks)), 1)
			require.NoError(t, err)
			for _, o := range []*Outbox{&before, &restored} {
				remembered := func(after time.Duration) int {
					_, err := o.Admit(new(Request), times[2]+int64(after))
					require.NoError(t, err)
					return len(o.sessions)
				}
				require.Equal(t, sessions, remembered(0))
				remembered(MaxRetry)
				remembered(2 * MaxRetry)
				require.Zero(t, remembered(3*MaxRetry))
			}
		})
	}
}

func TestMarksOfDeletedTopicsAreForgotten(t *testing.T) {
	var m Marks
	m.set(Source{1, 0}, mark{})
	m.set(Source{1, 1}, mark{})
	m.set(Source{2, 0}, mark{})
	m.Forget(map[uint64]bool{1: true})
	require.Equal(t, map[uint64]bool{2: true}, m.Topics())
}

func TestInvalidRequestsAreRefused(t *testing.T) {
	a := Share{Target{Topic: "a"}, frames(t, "x")}
	acks := func(bases ...uint64) (list []protocol.SettleItem) {
		for _, base := range bases {
			list = append(list, protocol.SettleItem{Base: base, Records: 2})
		}
		return list
	}
	for name, c := range map[string]struct {
		Request
		code protocol.Code
	}{
		"nothing":              {Request{}, protocol.BadRequest},
		"a foreign source":     {Request{Partition: 1, Shares: []Share{a}}, protocol.BadRequest},
		"a target twice":       {Request{Shares: []Share{a, a}}, protocol.BadRequest},
		"an empty share":       {Request{Shares: []Share{{Target: a.Target}}}, protocol.BadFrame},
		"a cut frame":          {Request{Shares: []Share{{a.Target, a.Frames[:len(a.Frames)-1]}}}, protocol.BadFrame},
		"an internal topic":    {Request{Shares: []Share{a, {Target{Topic: "_x"}, a.Frames}}}, protocol.BadName},
		"acks without a queue": {Request{Input: Input{Acks: acks(0)}, Shares: []Share{a}}, protocol.BadRequest},
		"overlapping acks":     {Request{Input: Input{Name: "q", Acks: acks(0, 1)}}, protocol.BadRequest},
		"acks and an offset":   {Request{Input: Input{Name: "q", Acks: acks(0), Epoch: 1, To: 1}}, protocol.BadRequest},
		"no progress":          {Request{Input: Input{Name: "g", Epoch: 1, From: 3, To: 3}}, protocol.BadRequest},
	} {
		b, err := c.Encode()
		require.NoError(t, err)
		_, err = new(Request).Decode("a", b)
		require.ErrorIs(t, err, c.code, name)
	}
	var plain protocol.Batch
	require.NoError(t, plain.Add(nil, []byte("x"), nil))
	_, err := Verify(plain.Seal(), 10)
	require.ErrorIs(t, err, protocol.BadRequest, "a target could not count such a frame")
}

func FuzzRequest(f *testing.F) {
	seed, err := (&Request{Session: 1, Input: Input{Name: "q", Acks: []protocol.SettleItem{{Records: 1}}}, Shares: []Share{{Target{Topic: "a"}, frames(f, "x", "d")}}}).Encode()
	require.NoError(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		var m Request
		if _, err := m.Decode("a", b); err == nil {
			again, err := m.Encode()
			require.NoError(t, err)
			require.Equal(t, b, again)
			for _, s := range m.Shares {
				_, _ = Verify(s.Frames, 100) // it must not panic
			}
		}
	})
}

func TestCheckpointSectionFixture(t *testing.T) {
	fixture, err := os.ReadFile("testdata/checkpoint-section")
	require.NoError(t, err)
	o, m, err := Restore(fixture, 1)
	require.NoError(t, err)
	require.Equal(t, []Parcel{{10, frames(t, "a")}}, o.Next(out))
	require.Equal(t, map[uint64]session{4: {sequence: 1, serial: 10, at: 99}}, o.sessions)
	require.Equal(t, map[Source]mark{{2, 3}: {serial: 5, frames: 6}}, m.at)
	require.Equal(t, fixture, AppendSnapshot(nil, 1, &o, &m))
}
