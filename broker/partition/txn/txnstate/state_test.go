package txnstate

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

var out = txn.Target{Topic: "out", ID: 7}

// frames returns one frame for each value. A value that starts with "d" is delayed.
func frames(t testing.TB, values ...string) []byte {
	var all []byte
	for _, v := range values {
		var b txn.Builder
		var p protocol.Prelude
		if v[0] == 'd' {
			p = protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1}
		}
		require.NoError(t, b.Add(out, p, nil, []byte(v), nil))
		all = append(all, b.Outputs()[0].Frames...)
	}
	return all
}

// stamped appends the first n frames of b to log.
func stamped(log []protocol.Frame, b []byte, n int) []protocol.Frame {
	for ; len(b) > 0 && n > 0; n-- {
		var f protocol.Frame
		f, b = txn.CutFrame(b)
		(&protocol.Stamp{Index: uint64(len(log) + 1)}).Apply(f)
		log = append(log, f)
	}
	return log
}

// Guarantee: a transaction takes effect whole or not at all.
func TestTargetStoresEachFrameOnceWhereverAppendsAreCut(t *testing.T) {
	d := &txn.Delivery{Source: txn.Source{Topic: 1, Partition: 2}, Parcels: []txn.Parcel{{Serial: 5, Frames: frames(t, "a", "d1", "b")}, {Serial: 9, Frames: frames(t, "d2", "c")}}}
	const whole = 7
	for first := range whole + 1 {
		for second := range whole + 1 {
			var log []protocol.Frame
			for _, kept := range []int{first, second, whole, whole} {
				var m Marks
				for _, f := range log {
					require.NoError(t, m.Replay(f))
				}
				_, m, err := Restore(AppendSnapshot(nil, 1, &RelayQueue{serial: 1}, &m), 1)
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

func TestRelayQueueIsRebuiltExceptInACopyOfItsTopic(t *testing.T) {
	other := txn.Target{Topic: "other", ID: 8, Partition: 3}
	done, _ := txn.AppendDone(nil, []txn.Done{{Target: out, Serial: 10}})
	log := []protocol.Frame{
		(&txn.Record{Source: 1, Serial: 10, Session: 4, Sequence: 1, Outputs: []txn.Output{{Target: out, Frames: frames(t, "a")}, {Target: other, Frames: frames(t, "b")}}}).Frame(),
		(&txn.Record{Source: 1, Serial: 11, Session: 4, Sequence: 2, Outputs: []txn.Output{{Target: out, Frames: frames(t, "c")}}}).Frame(),
		done,
	}
	var replayed, copied RelayQueue
	for _, f := range log {
		_, err := protocol.CheckStored(f, protocol.MaxDataFrame)
		require.NoError(t, err)
		require.NoError(t, replayed.Replay(f, 1))
		require.NoError(t, copied.Replay(f, 2))
	}
	snapshot := AppendSnapshot(nil, 1, &replayed, new(Marks))
	o, _, err := Restore(snapshot, 1)
	require.NoError(t, err)
	require.Equal(t, []txn.Parcel{{Serial: 11, Frames: frames(t, "c")}}, o.Next(out))
	require.Equal(t, []txn.Parcel{{Serial: 10, Frames: frames(t, "b")}}, o.Next(other))
	serial, err := o.Repeats(&txn.Request{Session: 4, Sequence: 2})
	require.NoError(t, err)
	require.EqualValues(t, 11, serial)
	_, err = o.Repeats(&txn.Request{Session: 4, Sequence: 1})
	require.ErrorIs(t, err, protocol.OutOfSequence)
	serial, err = o.Admit(new(txn.Request), 3)
	require.NoError(t, err)
	require.EqualValues(t, 12, serial, "the clock was set back")

	require.Zero(t, copied.Len())
	o, _, err = Restore(snapshot, 2)
	require.NoError(t, err)
	require.Zero(t, o.Bytes())
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestRelayQueueBounds(t *testing.T) {
	var o RelayQueue
	big := txn.Request{Outputs: []txn.Output{{Target: out, Frames: make([]byte, MaxPending/2)}}}
	o.Add(&txn.Record{Serial: 1, Outputs: big.Outputs}, 0)
	_, err := o.Admit(&big, 0)
	require.ErrorIs(t, err, protocol.Throttled)
	o.Finish(txn.Done{Target: out, Serial: 1})
	_, err = o.Admit(&big, 0)
	require.NoError(t, err)

	_, err = o.Admit(&txn.Request{Outputs: []txn.Output{{Target: out, Frames: make([]byte, MaxPending)}}}, 0)
	require.NoError(t, err, "waiting would not make room for it")

	for id := range uint64(MaxSessions) {
		o.Add(&txn.Record{Serial: 2 + id, Session: 1 + id}, 0)
	}
	_, err = o.Admit(&txn.Request{Session: 1, Sequence: 1}, int64(txn.MaxRetry))
	require.NoError(t, err, "a known session needs no room")
	_, err = o.Admit(&txn.Request{Session: MaxSessions + 1}, int64(sessionMemory))
	require.ErrorIs(t, err, protocol.Throttled, "no session is forgotten early")
	_, err = o.Admit(&txn.Request{Session: MaxSessions + 1}, int64(sessionMemory+time.Minute))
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
			var before RelayQueue
			const sessions = 4 * keptSessions
			for id := range uint64(sessions) {
				before.Add(&txn.Record{Serial: 1 + id, Session: 1 + id}, times[2*id/sessions])
			}
			restored, _, err := Restore(AppendSnapshot(nil, 1, &before, new(Marks)), 1)
			require.NoError(t, err)
			for _, o := range []*RelayQueue{&before, &restored} {
				remembered := func(after time.Duration) int {
					_, err := o.Admit(new(txn.Request), times[2]+int64(after))
					require.NoError(t, err)
					return len(o.sessions)
				}
				require.Equal(t, sessions, remembered(0))
				remembered(txn.MaxRetry)
				remembered(2 * txn.MaxRetry)
				require.Zero(t, remembered(3*txn.MaxRetry))
			}
		})
	}
}

func TestMarksOfDeletedTopicsAreForgotten(t *testing.T) {
	var m Marks
	m.set(txn.Source{Topic: 1, Partition: 0}, mark{})
	m.set(txn.Source{Topic: 1, Partition: 1}, mark{})
	m.set(txn.Source{Topic: 2, Partition: 0}, mark{})
	m.Forget(map[uint64]bool{1: true})
	require.Equal(t, map[uint64]bool{2: true}, m.Topics())
}

func TestCheckpointSectionFixture(t *testing.T) {
	fixture, err := os.ReadFile("testdata/checkpoint-section")
	require.NoError(t, err)
	o, m, err := Restore(fixture, 1)
	require.NoError(t, err)
	require.Equal(t, []txn.Parcel{{Serial: 10, Frames: frames(t, "a")}}, o.Next(out))
	require.Equal(t, map[uint64]session{4: {sequence: 1, serial: 10, at: 99}}, o.sessions)
	require.Equal(t, map[txn.Source]mark{{Topic: 2, Partition: 3}: {serial: 5, frames: 6}}, m.at)
	require.Equal(t, fixture, AppendSnapshot(nil, 1, &o, &m))
}

func TestAnOutputForOneSubscriptionIsStoredOnce(t *testing.T) {
	var b txn.Builder
	var p protocol.Prelude
	p.RedriveTo(1)
	require.NoError(t, b.Add(out, p, nil, nil, nil))
	d := &txn.Delivery{Parcels: []txn.Parcel{{Serial: 1, Frames: b.Outputs()[0].Frames}}}
	var m Marks
	for _, want := range []uint64{1, 0} {
		run, err := m.Missing(d)
		require.NoError(t, err)
		require.Equal(t, want, run.Records)
		for _, f := range stamped(nil, run.Bytes, 2) {
			require.NoError(t, m.Replay(f))
		}
	}
}
