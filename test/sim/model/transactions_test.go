package model

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// copiedOnce returns a sound history. A plain message is in the topic "in". Transaction 0 copies it to "out" and aborts
// at 3 s. Transaction 1 does so again, adds a second message, and commits at 6 s.
func copiedOnce() *Transactions {
	const s = time.Second
	producer := &TxnProducer{Label: "first", ID: "id", Init: Call{End: s, Outcome: Done}, Timeout: time.Minute}
	h := &Transactions{Conditions: Conditions{FirstFault: Never}, Producers: []*TxnProducer{producer}}
	write := func(t *Txn, topic string, offset uint64, at time.Duration) *TxnWrite {
		w := h.Write(t, topic, "key", at)
		w.End, w.Outcome, w.Offset, w.Located = at, Done, offset, true
		return w
	}
	input := write(nil, "in", 0, s)
	in := TopicPartition{Topic: "in"}
	for offset, began := range []time.Duration{2 * s, 4 * s} {
		t := h.Begin(producer, began)
		result := write(t, "out", uint64(offset), began)
		result.Input, result.Group = input, "group"
		t.Offsets = []TxnOffset{{"group", in, 1}}
	}
	write(h.Txns[1], "out", 2, 4*s)
	h.Txns[0].Ending = 3 * s
	h.Txns[1].Ending, h.Txns[1].Commit = 6*s, &Call{Start: 6 * s, End: 7 * s, Outcome: Done}
	h.Topics = []*TxnTopic{
		{Name: "in", Log: h.reads(Never, 0), Bounds: []TxnBounds{{TopicPartition: in, Stable: 1, Visible: 1}}},
		{Name: "out", Log: h.reads(Never, 2, 3)},
	}
	h.Pipelines = []*TxnPipeline{{Group: "group", Topic: "in", Committed: map[uint32]uint64{0: 1}}}
	return h
}

func (h *Transactions) reads(at time.Duration, numbers ...int) (reads []TxnRead) {
	for _, n := range numbers {
		reads = append(reads, TxnRead{Address: h.Writes[n].Address, Number: n, Intact: true, At: at})
	}
	return reads
}

func TestEachRuleOfTransactionsCanFail(t *testing.T) {
	require.Empty(t, copiedOnce().Check())

	const s = time.Second
	whileOpen := Call{Start: 5 * s, End: 5 * s, Outcome: Done}
	in, out := TopicPartition{Topic: "in"}, TopicPartition{Topic: "out"}
	read := func(at time.Duration, numbers ...int) func(*Transactions) {
		return func(h *Transactions) {
			h.Readings = []*TxnReading{{Topic: "out", FromStart: true, Reads: h.reads(at, numbers...)}}
		}
	}
	for rule, change := range map[Rule]func(h *Transactions){
		"txn/aborted-read": read(8*s, 1, 2, 3),
		"txn/open-read":    read(5*s, 2),
		"txn/skipped":      read(8*s, 3),
		"read/order":       read(8*s, 3, 2),
		"txn/once":         func(h *Transactions) { h.Topics[1].Log[1].Offset++ },
		"txn/lost-write":   func(h *Transactions) { h.Topics[1].Log = h.reads(Never, 2) },
		"txn/torn": func(h *Transactions) {
			h.Txns[1].Commit.Outcome, h.Topics[1].Log = Unknown, h.reads(Never, 2)
		},
		"txn/stable":    func(h *Transactions) { h.Bounds = []TxnBounds{{Call: whileOpen, TopicPartition: out, Stable: 2}} },
		"txn/retention": func(h *Transactions) { h.Bounds = []TxnBounds{{Call: whileOpen, TopicPartition: out, First: 2}} },
		"txn/stable-grows": func(h *Transactions) {
			read(8*s, 2, 3)(h)
			h.Bounds = []TxnBounds{{Call: Call{Start: 9 * s, End: 9 * s, Outcome: Done}, TopicPartition: out, Stable: 1}}
		},
		"txn/uncommitted": func(h *Transactions) {
			read(8*s, 2, 3)(h)
			h.Readings[0].Uncommitted = true
		},
		"txn/zombie":   func(h *Transactions) { h.Producers = append(h.Producers, &TxnProducer{ID: "id", Init: whileOpen}) },
		"txn/operator": func(h *Transactions) { h.Aborts = []*TxnAbort{{whileOpen, "id"}} },
		"txn/timeout":  func(h *Transactions) { h.Txns[1].Commit.Start += 2 * time.Minute },
		"txn/refusal":  func(h *Transactions) { h.Txns[0].Commit = &Call{Start: 3 * s, End: 3 * s, Outcome: Refused} },
		"txn/status":   func(h *Transactions) { h.Statuses = []TxnStatus{{Call: whileOpen, ID: "id"}} },
		"txn/ends":     func(h *Transactions) { h.Topics[0].Bounds[0].Visible++ },
		"txn/aborted-offset": func(h *Transactions) {
			h.Positions = []TxnPosition{{Call: whileOpen, TxnOffset: TxnOffset{"group", in, 1}}}
		},
		"txn/lost-offset": func(h *Transactions) { h.Pipelines[0].Committed = nil },
		"txn/exactly-once": func(h *Transactions) {
			h.Writes[3].Input, h.Writes[3].Group = h.Writes[0], "group"
		},
	} {
		h := copiedOnce()
		change(h)
		verdict := h.Check()
		require.True(t, slices.ContainsFunc(verdict, func(v Violation) bool { return v.Rule == rule }), "%s: %v", rule, verdict)
	}
}

func TestTrimExcusesOnlyTheMessagesBeforeItsOffset(t *testing.T) {
	out := TopicPartition{Topic: "out"}
	h := copiedOnce()
	h.Topics[1].Log = h.reads(Never, 3)
	h.Topics[1].Bounds = []TxnBounds{{TopicPartition: out, First: 2, Stable: 3, Visible: 3}}
	h.Trims = []TxnTrim{{TopicPartition: out, Before: 2}}
	require.Empty(t, h.Check())

	h.Trims[0].Before = 1
	verdict := h.Check()
	require.NotEmpty(t, verdict)
	require.Equal(t, Rule("txn/lost-write"), verdict[0].Rule)
}
