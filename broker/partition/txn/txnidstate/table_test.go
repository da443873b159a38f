package txnidstate

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// owner applies every plan at once.
type owner struct {
	Table
	now int64
}

func (o *owner) in() Input { return Input{Now: o.now, Random: 84} }

func (o *owner) do(c *Change, err error) error {
	if c != nil && c.Entry != nil {
		r := txn.Record{Serial: 1}
		for _, to := range c.Targets {
			r.Outputs = append(r.Outputs, txn.Output{Target: to})
		}
		o.Apply(c.Entry, &r)
	}
	return err
}

func (o *owner) producer(id string) txn.Producer {
	e, _ := o.Find(id)
	return e.Producer
}

func (o *owner) init(id string) error {
	return o.do(o.Init(id, "", &txn.Init{Timeout: time.Minute}, o.in()))
}

func (o *owner) add(id string, verify bool, targets ...txn.Target) error {
	return o.do(o.Add(id, &txn.Add{Producer: o.producer(id), Verify: verify}, targets, o.in()))
}

func (o *owner) end(id string, m txn.EndRequest) error {
	if m.Producer.ID == 0 {
		m.Producer = o.producer(id)
	}
	return o.do(o.End(id, &m, o.in()))
}

func partitions(from, n int) (list []txn.Target) {
	for i := range n {
		list = append(list, txn.Target{Topic: "t", ID: 1, Partition: uint32(from + i)})
	}
	return list
}

func TestNewIDStartsAtEpochZero(t *testing.T) {
	var o owner
	require.NoError(t, o.init("a"))
	require.Equal(t, txn.Producer{ID: txnstate.NewProducerID(84)}, o.producer("a"), "Flink probes for it")
	require.NoError(t, o.init("a"))
	require.Equal(t, txn.Producer{ID: txnstate.NewProducerID(84), Epoch: 1}, o.producer("a"))
	for _, timeout := range []time.Duration{0, txn.MaxTimeout + time.Millisecond} {
		require.ErrorIs(t, o.do(o.Init("a", "", &txn.Init{Timeout: timeout}, o.in())), protocol.BadRequest)
	}
}

func TestEndRefusesWhatContradictsTheState(t *testing.T) {
	var o owner
	require.ErrorIs(t, o.end("a", txn.EndRequest{}), protocol.UnknownTransaction)
	require.NoError(t, o.init("a"))
	for _, m := range []txn.EndRequest{{}, {Commit: true}, {Commit: true, RaiseEpoch: true}} {
		require.ErrorIs(t, o.end("a", m), protocol.TransactionState, "nothing is open")
	}
	require.NoError(t, o.add("a", false))
	require.NoError(t, o.end("a", txn.EndRequest{Commit: true}))
	require.ErrorContains(t, o.end("a", txn.EndRequest{}), "was committed")

	require.NoError(t, o.add("a", false))
	old := o.producer("a")
	require.NoError(t, o.end("a", txn.EndRequest{RaiseEpoch: true}))
	require.ErrorContains(t, o.end("a", txn.EndRequest{Producer: old, Commit: true, RaiseEpoch: true}), "was aborted")
}

func TestVerifyAddsOnlyATopicThatWasCreatedAgain(t *testing.T) {
	var o owner
	first, second := partitions(0, 1)[0], partitions(1, 1)[0]
	require.NoError(t, o.init("a"))
	require.ErrorIs(t, o.add("a", true), protocol.TransactionState)
	require.NoError(t, o.add("a", false, first))
	require.NoError(t, o.add("a", true, first))
	require.ErrorIs(t, o.add("a", true, second), protocol.TransactionState)
	first.ID++
	require.NoError(t, o.add("a", true, first))
	require.True(t, o.byID["a"].has[first])
}

func TestOperatorCannotContradictTheCoordinator(t *testing.T) {
	var o owner
	to := partitions(0, 1)[0]
	require.NoError(t, o.init("a"))
	require.NoError(t, o.add("a", false, to))
	p := o.producer("a")
	require.ErrorIs(t, o.do(o.Abort("a", &txn.Force{Serial: 1, Commit: true}, o.in())), protocol.BadRequest)
	require.ErrorContains(t, o.do(o.EndIn("a", &txn.Force{Producer: p}, to)), "still open")
	doubted := txn.Producer{ID: p.ID, Epoch: p.Epoch | 1<<15}
	require.True(t, txnstate.InDoubt(doubted.Epoch))
	require.ErrorContains(t, o.do(o.EndIn("a", &txn.Force{Producer: doubted, Commit: true}, to)), "still open")
	require.NoError(t, o.end("a", txn.EndRequest{Commit: true, RaiseEpoch: true}))
	require.ErrorContains(t, o.do(o.EndIn("a", &txn.Force{Producer: doubted}, to)), "was committed")
	require.ErrorIs(t, o.do(o.Abort("a", &txn.Force{Serial: 1}, o.in())), protocol.TransactionState)
	require.ErrorContains(t, o.do(o.EndIn("a", &txn.Force{Producer: p}, to)), "was committed")
	c, err := o.EndIn("a", &txn.Force{Producer: p, Commit: true}, to)
	require.NoError(t, err)
	require.Equal(t, &Change{Targets: []txn.Target{to}, End: &Ending{Producer: p, Commit: true}}, c)
}

func TestLimitsOfPartitions(t *testing.T) {
	var o owner
	for i := range MaxOpenPartitions / MaxPartitions {
		id := fmt.Sprint(i)
		require.NoError(t, o.init(id))
		for some := range slices.Chunk(partitions(0, MaxPartitions), txn.MaxItems) {
			require.NoError(t, o.add(id, false, some...))
		}
	}
	require.ErrorIs(t, o.add("0", false, partitions(MaxPartitions, 1)...), protocol.TooLarge)
	require.NoError(t, o.init("a"))
	require.ErrorIs(t, o.add("a", false, partitions(0, 1)...), protocol.Throttled)

	require.NoError(t, o.end("1", txn.EndRequest{Commit: true}))
	require.NoError(t, o.add("a", false, partitions(0, 1)...))
	require.NoError(t, o.add("1", false, partitions(0, MaxPartitions-1)...))
	require.ErrorIs(t, o.add("a", false, partitions(1, 1)...), protocol.Quota, "both need one more, so neither may wait")
	require.NoError(t, o.end("a", txn.EndRequest{}))
	require.NoError(t, o.add("1", false, partitions(MaxPartitions, 1)...))

	described := 0
	for skip, more := uint32(0), true; more; {
		d, err := o.Describe("0", &txn.Describe{Skip: skip})
		require.NoError(t, err)
		require.EqualValues(t, described, d.Partitions[0].Number)
		described += len(d.Partitions)
		skip, more = d.Next, d.Next != 0
	}
	require.Equal(t, MaxPartitions, described)

	require.NoError(t, o.end("0", txn.EndRequest{}))
	require.NoError(t, o.add("a", false, partitions(0, 1)...))
}

func TestOnlyIdleIDsAreForgotten(t *testing.T) {
	var o owner
	for _, id := range []string{"open", "old", "used", "new"} {
		require.NoError(t, o.init(id))
		o.now += int64(time.Minute)
	}
	require.NoError(t, o.add("open", false))
	require.NoError(t, o.init("used"))
	require.False(t, o.Evict("", "", o.now))
	require.True(t, o.Evict("", "", o.now+int64(MinRetention)))
	require.Zero(t, o.producer("old"))

	require.Equal(t, 1, o.Expire(Retention, o.now+int64(Retention)-1))
	require.Zero(t, o.producer("new"))
	require.Equal(t, 1, o.Expire(Retention, o.now+int64(2*Retention)))
	require.NotZero(t, o.producer("open"))
	require.EqualValues(t, IDMemory+len("open"), o.Memory())
}

func TestReplayStaysWithinTheLimitOfIDs(t *testing.T) {
	var o owner
	for i := range MaxIDs + 2 {
		require.NoError(t, o.init(fmt.Sprint(i)))
	}
	require.Equal(t, MaxIDs, o.Len())
	require.Zero(t, o.producer("1"))
}

func TestClockStepsDoNotChangeTimeouts(t *testing.T) {
	o := owner{now: 1e18}
	require.NoError(t, o.init("a"))
	require.NoError(t, o.add("a", false))
	o.Shift(int64(Retention))
	require.Equal(t, o.now+int64(Retention+time.Minute), o.Next())
	o.Resume(o.now) // on a leader whose clock is right
	require.Equal(t, o.now+int64(time.Minute), o.Next())
}

func TestListReturnsEveryIDOnceAndInOrder(t *testing.T) {
	var o owner
	var want, got []string
	for i := range 3 * txn.ListPage {
		want = append(want, fmt.Sprint(i))
		require.NoError(t, o.init(want[i]))
	}
	for m, more := new(txn.List), true; more; m.After = got[len(got)-1] {
		var page []txn.Status
		page, more = o.List(m)
		require.Len(t, page, txn.ListPage)
		for _, s := range page {
			got = append(got, s.ID)
		}
	}
	slices.Sort(want)
	require.Equal(t, want, got)
	require.NoError(t, o.add("7", false))
	page, _ := o.List(&txn.List{OpenOnly: true})
	require.Len(t, page, 1)
}

func TestLimitsAreThoseOfTheManual(t *testing.T) {
	documented := map[string]uint64{}
	for _, l := range protocol.Limits {
		documented[l.Name] = l.Value
	}
	require.Subset(t, documented, map[string]uint64{"transactional_ids": MaxIDs, "transaction_partitions": MaxPartitions,
		"transaction_open_partitions": MaxOpenPartitions, "transaction_timeout": uint64(txn.DefaultMaxTimeout.Milliseconds())})
}
