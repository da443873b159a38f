package integration

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
)

// standalone runs a test on a broker with the topics a and b, which have one partition each.
func standalone(t *testing.T, test func(*testing.T, *brokertest.Broker, *client.Client)) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		c := b.Client()
		create(t, c, 1, "a", "b")
		test(t, b, c)
	})
}

func create(t *testing.T, c *client.Client, partitions int, topics ...string) {
	t.Helper()
	for _, name := range topics {
		_, err := c.EnsureTopic(t.Context(), name, client.TopicPartitions(partitions))
		require.NoError(t, err)
	}
}

func transactionalProducer(t *testing.T, c *client.Client, id string, options ...client.ProducerOption) *client.TransactionalProducer {
	t.Helper()
	p, err := c.NewTransactionalProducer(t.Context(), id, options...)
	require.NoError(t, err)
	return p
}

// message returns one for the topic that is the first letter of its value.
func message(value string) client.Message {
	return client.Message{Topic: value[:1], Value: []byte(value)}
}

// begin returns an open transaction whose messages are stored.
func begin(t *testing.T, p *client.TransactionalProducer, values ...string) *client.Transaction {
	t.Helper()
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	for _, v := range values {
		_, err := tx.Send(t.Context(), message(v))
		require.NoError(t, err)
	}
	return tx
}

func commit(t *testing.T, p *client.TransactionalProducer, values ...string) {
	t.Helper()
	require.NoError(t, begin(t, p, values...).Commit(t.Context()))
}

// readIsolated returns what is readable once the END records have arrived.
func readIsolated(t *testing.T, c *client.Client, topics ...string) (values []string) {
	t.Helper()
	testenv.Sleep(time.Second)
	for _, topic := range topics {
		for rec, err := range c.Read(t.Context(), topic, client.From(protocol.Start), client.Until(protocol.End)) {
			require.NoError(t, err)
			values = append(values, string(rec.Value))
		}
	}
	return values
}

func TestOnlyCommittedMessagesAreRead(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		tx := begin(t, p, "a1", "b1")
		require.Empty(t, readIsolated(t, c, "a", "b"))
		_, err := p.Begin(t.Context())
		require.ErrorIs(t, err, protocol.BadRequest)
		require.NoError(t, tx.Commit(t.Context()))
		require.ErrorIs(t, tx.Async(message("a!"), nil), client.ErrTransactionEnded)
		require.ErrorIs(t, tx.Abort(t.Context()), client.ErrTransactionEnded)

		tx = begin(t, p, "a2", "b2")
		require.NoError(t, tx.Async(message("a3"), nil))
		require.NoError(t, tx.Abort(t.Context()))
		require.ErrorIs(t, tx.Commit(t.Context()), client.ErrTransactionAborted)

		commit(t, p)
		commit(t, p, "a4")
		commit(t, p, "a5", "c5")
		begin(t, p, "b6")
		require.NoError(t, p.Close(t.Context()))
		_, err = p.Begin(t.Context())
		require.ErrorIs(t, err, client.ErrClosed)
		commit(t, transactionalProducer(t, c, "y"), "b7")
		require.Equal(t, []string{"a1", "a4", "a5", "b1", "b7", "c5"}, readIsolated(t, c, "a", "b", "c"))
		require.EqualValues(t, 4, statOf(t, b.Broker, "transactional_commits"))
		require.EqualValues(t, 2, statOf(t, b.Broker, "transactional_aborts"))
		require.EqualValues(t, 2, statOf(t, b.Broker, "transactional_ids"))
	})
}

func TestTransactionMayExceedTheLimitsOfSendAtomic(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		create(t, c, 260, "wide")
		tx := begin(t, transactionalProducer(t, c, "x"))
		for i := range uint32(260) {
			require.NoError(t, tx.Async(client.Message{Topic: "wide", Partition: client.Partition(i), Value: make([]byte, 20<<10)}, nil))
		}
		testenv.Sleep(time.Second)
		info, err := c.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		require.Len(t, info.Partitions["wide"], 260)
		require.NoError(t, tx.Commit(t.Context()))
		require.Len(t, readIsolated(t, c, "wide"), 260)
	})
}

func TestAnyFailedMessageAbortsTheTransaction(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		for _, bad := range []struct {
			code protocol.Code
			client.Message
		}{
			{protocol.TooLarge, client.Message{Topic: "b", Value: make([]byte, 2<<20)}},
			{protocol.UnknownPartition, client.Message{Topic: "b", Partition: client.Partition(1)}},
			{protocol.BadRequest, client.Message{Topic: "b", ID: "x"}},
			{protocol.BadRequest, client.Message{Topic: "b", Delay: time.Second}},
			{protocol.BadName, client.Message{Topic: "no good"}},
		} {
			tx := begin(t, p, "a1")
			_ = tx.Async(bad.Message, nil) // Commit must notice it either way
			err := tx.Commit(t.Context())
			require.ErrorIs(t, err, client.ErrTransactionAborted)
			require.ErrorIs(t, err, bad.code)
		}
		commit(t, p, "a2")
		require.Equal(t, []string{"a2"}, readIsolated(t, c, "a", "b"))
	})
}

func TestNewProducerFencesTheOldOne(t *testing.T) {
	for _, next := range []string{"a known partition", "a new partition", "commit"} {
		t.Run(next, func(t *testing.T) {
			standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
				old := transactionalProducer(t, c, "x")
				tx := begin(t, old, "a1")
				commit(t, transactionalProducer(t, b.Client(), "x"), "a2")
				if value := map[string]string{"a known partition": "a3", "a new partition": "b3"}[next]; value != "" {
					_, err := tx.Send(t.Context(), message(value))
					require.ErrorIs(t, err, client.ErrProducerFenced)
				}
				err := tx.Commit(t.Context())
				require.ErrorIs(t, err, client.ErrProducerFenced)
				require.ErrorIs(t, err, client.ErrTransactionAborted)
				_, err = old.Begin(t.Context())
				require.ErrorIs(t, err, client.ErrProducerFenced)
				require.Equal(t, []string{"a2"}, readIsolated(t, c, "a", "b"))
				require.Positive(t, statOf(t, b.Broker, "transactional_fenced"))
			})
		})
	}
}

func TestProducerGoesOnAfterATimeoutOrAnOperatorsAbort(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x", client.TransactionTimeout(10*time.Second))
		tx := begin(t, p, "a1")
		commit(t, transactionalProducer(t, c, "y"), "a2")
		b.Restart(false)
		require.Empty(t, readIsolated(t, c, "a"), "the open transaction holds the partition")
		testenv.Sleep(10 * time.Second)
		require.Equal(t, []string{"a2"}, readIsolated(t, c, "a"))
		require.EqualValues(t, 1, statOf(t, b.Broker, "transactional_timeouts"))
		_, err := tx.Send(t.Context(), message("a3"))
		require.ErrorIs(t, err, protocol.TransactionAborted)
		require.ErrorContains(t, tx.Commit(t.Context()), "timeout of 10s")

		tx = begin(t, p, "a4")
		require.NoError(t, c.AbortTransaction(t.Context(), "x"))
		err = tx.Commit(t.Context())
		require.ErrorIs(t, err, client.ErrTransactionAborted)
		require.ErrorContains(t, err, "operator")

		commit(t, p, "a5")
		require.ErrorIs(t, c.AbortTransaction(t.Context(), "x"), protocol.TransactionState)
		require.Equal(t, []string{"a2", "a5"}, readIsolated(t, c, "a"))
	})
}

func TestLostAnswersAreRecognized(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		b.DropAnswersAfter(1)
		p := transactionalProducer(t, c, "x")
		info, err := c.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		require.Zero(t, info.Epoch)
		tx := begin(t, p, "a1")
		b.DropAnswersAfter(1)
		require.NoError(t, tx.Commit(t.Context()))
		b.DropAnswersAfter(1)
		commit(t, p, "a2")
		require.Equal(t, []string{"a1", "a2"}, readIsolated(t, c, "a"))
	})
}

func TestCommitWithoutAnAnswerHasAnUnknownOutcome(t *testing.T) {
	for _, then := range []string{"commit", "begin", "timeout", "fenced"} {
		t.Run(then, func(t *testing.T) {
			standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
				p := transactionalProducer(t, c, "x")
				tx := begin(t, p, "a1")
				if then == "timeout" {
					b.Fail("TXN_END", 1, protocol.UnknownOutcome)
				} else {
					b.DropAnswersAfter(1)
				}
				brief, cancel := context.WithTimeout(t.Context(), time.Millisecond)
				defer cancel()
				err := tx.Commit(brief)
				require.ErrorIs(t, err, protocol.UnknownOutcome)
				require.NotErrorIs(t, err, client.ErrTransactionAborted)
				require.ErrorIs(t, tx.Abort(t.Context()), client.ErrTransactionEnded)

				want := []string{"a1", "a2"}
				switch then {
				case "commit":
					require.NoError(t, tx.Commit(t.Context()))
				case "timeout":
					testenv.Sleep(time.Minute)
					err := tx.Commit(t.Context())
					require.ErrorIs(t, err, client.ErrTransactionAborted)
					require.NotErrorIs(t, err, protocol.UnknownOutcome)
					want = want[1:]
				case "fenced":
					p = transactionalProducer(t, c, "x")
					err := tx.Commit(t.Context())
					require.ErrorIs(t, err, protocol.UnknownOutcome, "it has committed, but the coordinator no longer says so")
					require.ErrorIs(t, err, client.ErrProducerFenced)
				}
				commit(t, p, "a2")
				require.Equal(t, want, readIsolated(t, c, "a"))
			})
		})
	}
}

func TestDeletedTopicDoesNotKeepATransactionOpen(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		tx := begin(t, p, "a1", "b1")
		require.NoError(t, c.DeleteTopic(t.Context(), "b"))
		require.NoError(t, tx.Commit(t.Context()), "as if the topic had been deleted after the commit")
		create(t, c, 1, "b")

		tx = begin(t, p, "a2", "b2")
		require.NoError(t, c.DeleteTopic(t.Context(), "b"))
		create(t, c, 1, "b")
		require.NoError(t, tx.Async(message("b3"), nil))
		require.ErrorIs(t, tx.Commit(t.Context()), client.ErrTransactionAborted, "the new topic would have only a part")

		commit(t, p, "b4")
		require.Equal(t, []string{"a1", "b4"}, readIsolated(t, c, "a", "b"))
		require.Zero(t, statOf(t, b.Broker, "transactions_pending"))
	})
}

func TestIdleIDExpiresAndItsProducerRecovers(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		p := transactionalProducer(t, c, "x")
		commit(t, p, "a1")
		b.Advance(7*24*time.Hour - time.Hour)
		b.Broker.Tend(t.Context())
		require.EqualValues(t, 1, statOf(t, b.Broker, "transactional_ids"))
		b.Advance(time.Hour)
		b.Broker.Tend(t.Context())
		require.Zero(t, statOf(t, b.Broker, "state_transactional_ids_bytes"))
		_, err := c.DescribeTransaction(t.Context(), "x")
		require.ErrorIs(t, err, protocol.UnknownTransaction)

		tx := begin(t, p)
		require.NoError(t, tx.Async(message("b2"), nil))
		require.ErrorIs(t, tx.Commit(t.Context()), protocol.UnknownTransaction)
		commit(t, p, "b3")
		require.Equal(t, []string{"b3"}, readIsolated(t, c, "b"))
	})
}

// committed returns the offsets of the group g in a topic.
func committed(t *testing.T, b *broker.Broker, topic string) (offsets []uint64) {
	t.Helper()
	testenv.Sleep(time.Second)
	found, err := b.Topic(topic)
	require.NoError(t, err)
	for _, p := range found.Partitions() {
		at, _ := p.Groups().Committed("g")
		offsets = append(offsets, at)
	}
	return offsets
}

// fillInputs publishes n messages to each partition of the topic in.
func fillInputs(t *testing.T, c *client.Client, partitions, n int) {
	t.Helper()
	create(t, c, partitions, "in")
	p, err := c.NewProducer()
	require.NoError(t, err)
	for i := range n * partitions {
		_, err := p.Send(t.Context(), client.Message{Topic: "in", Partition: client.Partition(uint32(i % partitions)), Value: fmt.Append(nil, i)})
		require.NoError(t, err)
	}
	require.NoError(t, p.Close(t.Context()))
}

func TestOffsetsTakeEffectWithTheCommit(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 2, 3)
		p := transactionalProducer(t, c, "x")
		tx := begin(t, p)
		require.NoError(t, tx.CommitOffset("g", "in", 0, 1))
		require.NoError(t, tx.CommitOffset("g", "in", 0, 2))
		require.NoError(t, tx.CommitOffset("g", "in", 1, 3))
		require.NoError(t, tx.Commit(t.Context()))
		require.Equal(t, []uint64{2, 3}, committed(t, b.Broker, "in"))

		tx = begin(t, p, "a1")
		require.NoError(t, tx.CommitOffset("g", "in", 0, 3))
		require.NoError(t, tx.CommitOffset("g", "in", 1, 99))
		require.ErrorIs(t, tx.Commit(t.Context()), client.ErrTransactionAborted)
		require.Equal(t, []uint64{2, 3}, committed(t, b.Broker, "in"))
		require.Empty(t, readIsolated(t, c, "a"))
	})
}

// member joins the group g, and returns its batches one by one.
func member(t *testing.T, c *client.Client) (next func() *client.GroupBatch) {
	g, err := c.JoinGroup("g", []string{"in"})
	require.NoError(t, err)
	pull, stop := iter.Pull2(g.Batches(t.Context()))
	t.Cleanup(stop)
	return func() *client.GroupBatch {
		t.Helper()
		b, err, _ := pull()
		require.NoError(t, err)
		return b
	}
}

// copyRecords sends up to limit records of a batch to the topic a, and returns their values.
func copyRecords(t *testing.T, tx *client.Transaction, b *client.GroupBatch, limit int) string {
	var values []string
	for rec := range tx.Consume(b) {
		require.NoError(t, tx.Async(message("a"+string(rec.Value)), nil))
		if values = append(values, string(rec.Value)); len(values) == limit {
			break
		}
	}
	return strings.Join(values, " ")
}

func TestMemberGetsTheInputOfAnAbortedTransactionAgain(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 1, 6)
		p, next := transactionalProducer(t, c, "x"), member(t, c)

		tx, batch := begin(t, p), next()
		require.Equal(t, "0 1", copyRecords(t, tx, batch, 2))
		require.NoError(t, tx.Abort(t.Context()))
		tx = begin(t, p)
		require.Equal(t, "0", copyRecords(t, tx, batch, 1), "the same batch may be tried again")
		require.NoError(t, tx.Commit(t.Context()))

		tx = begin(t, p)
		require.Equal(t, "1 2", copyRecords(t, tx, batch, 2))
		batch = next()
		require.Equal(t, "3", copyRecords(t, tx, batch, 1))
		require.NoError(t, tx.Abort(t.Context()))
		tx = begin(t, p)
		require.Empty(t, copyRecords(t, tx, batch, 9), "earlier records must come first")
		require.Equal(t, []uint64{1}, committed(t, b.Broker, "in"))
		require.Equal(t, "1 2 3 4 5", copyRecords(t, tx, next(), 9))
		require.NoError(t, tx.Commit(t.Context()))

		require.Equal(t, []uint64{6}, committed(t, b.Broker, "in"))
		require.Equal(t, []string{"a0", "a1", "a2", "a3", "a4", "a5"}, readIsolated(t, c, "a"))
	})
}

func TestTransactionRepeatsTheRecordOfABreakOnlyWithoutOutput(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 1, 6)
		p, next := transactionalProducer(t, c, "x"), member(t, c)

		// The loop breaks before it handles the record, also if that is the first.
		for range 2 {
			tx := begin(t, p)
			for rec := range tx.Consume(next()) {
				if rec.Offset == 2 {
					break
				}
				require.NoError(t, tx.Async(message("a"+string(rec.Value)), nil))
			}
			require.NoError(t, tx.Commit(t.Context()))
		}

		// It sends the output after the break.
		tx := begin(t, p)
		var value string
		for rec := range tx.Consume(next()) {
			value = string(rec.Value)
			break
		}
		require.NoError(t, tx.Async(message("a"+value), nil))
		require.NoError(t, tx.Commit(t.Context()))

		// It breaks after the output.
		tx = begin(t, p)
		require.Equal(t, "3", copyRecords(t, tx, next(), 1))
		require.NoError(t, tx.Commit(t.Context()))
		tx = begin(t, p)
		require.Equal(t, "4 5", copyRecords(t, tx, next(), 9))
		require.NoError(t, tx.Commit(t.Context()))

		require.Equal(t, []uint64{6}, committed(t, b.Broker, "in"))
		require.Equal(t, []string{"a0", "a1", "a2", "a3", "a4", "a5"}, readIsolated(t, c, "a"))
	})
}

func TestTransactionRepeatsTheRecordOfABreakAlthoughTheBatchWasReadToItsEnd(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 1, 3)
		p, next := transactionalProducer(t, c, "x"), member(t, c)
		tx, batch := begin(t, p), next()
		for rec := range tx.Consume(batch) {
			if rec.Offset == 1 {
				break
			}
			require.NoError(t, tx.Async(message("a"+string(rec.Value)), nil))
		}
		require.Len(t, slices.Collect(batch.Records()), 3)
		require.NoError(t, tx.Commit(t.Context()))

		tx = begin(t, p)
		require.Equal(t, "1 2", copyRecords(t, tx, next(), 9))
		require.NoError(t, tx.Commit(t.Context()))
		require.Equal(t, []string{"a0", "a1", "a2"}, readIsolated(t, c, "a"))
	})
}

func TestTransactionFailsIfItsLoopStallsAtARecordWithoutOutput(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 1, 3)
		p, next := transactionalProducer(t, c, "x"), member(t, c)
		breakAt := func(offset uint64) error {
			tx := begin(t, p)
			for rec := range tx.Consume(next()) {
				if rec.Offset == offset {
					break
				}
			}
			return tx.Commit(t.Context())
		}
		require.NoError(t, breakAt(1))
		require.NoError(t, breakAt(1), "one transaction without progress is normal at a shutdown")
		for range 2 {
			err := breakAt(1)
			require.ErrorIs(t, err, client.ErrTransactionAborted)
			require.ErrorIs(t, err, protocol.BadRequest)
			require.ErrorContains(t, err, "in/0 does not advance")
		}
		require.Equal(t, []uint64{1}, committed(t, b.Broker, "in"))

		require.NoError(t, breakAt(2), "a break before the next record commits one without output")
		tx := begin(t, p)
		require.Equal(t, "2", copyRecords(t, tx, next(), 9))
		require.NoError(t, tx.Commit(t.Context()))
		require.Equal(t, []uint64{3}, committed(t, b.Broker, "in"))
	})
}

func TestStalledPartitionDoesNotAbortTheProgressOfAnother(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 1, 3)
		p, next := transactionalProducer(t, c, "x"), member(t, c)
		for offset := range uint64(3) {
			tx := begin(t, p)
			require.NoError(t, tx.CommitOffset("other", "in", 0, offset))
			for rec := range tx.Consume(next()) {
				require.Zero(t, rec.Offset)
				break
			}
			require.NoError(t, tx.Commit(t.Context()))
		}
	})
}

func TestMemberThatLostItsPartitionCannotCommit(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		fillInputs(t, c, 2, 1)
		p, next := transactionalProducer(t, c, "x"), member(t, c)
		tx := begin(t, p)
		copyRecords(t, tx, next(), 9)
		copyRecords(t, tx, next(), 9)
		member(t, b.Client())()
		err := tx.Commit(t.Context())
		require.ErrorIs(t, err, client.ErrFenced)
		require.ErrorIs(t, err, client.ErrTransactionAborted)
		require.NotErrorIs(t, err, client.ErrProducerFenced)
		require.Empty(t, readIsolated(t, c, "a"))
		require.Equal(t, []uint64{0, 0}, committed(t, b.Broker, "in"))
	})
}

func TestRefusedRunIsSentAgainAfterAnotherAdd(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		b.Fail("PRODUCE", 1, protocol.NoTransaction)
		p := transactionalProducer(t, c, "x")
		commit(t, p, "a1", "a2")
		require.Zero(t, b.ToFail("PRODUCE"))
		require.Equal(t, []string{"a1", "a2"}, readIsolated(t, c, "a"))
	})
}

func TestOperatorEndsATransactionThatOnlyAPartitionHolds(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		begin(t, transactionalProducer(t, c, "x"), "a1")
		info, err := c.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		force := txn.Force{Partition: txn.Partition{Topic: "a"}, Producer: txn.Producer{ID: info.ProducerID}, Commit: true}
		require.ErrorIs(t, raw.Of(c).Ask(t.Context(), protocol.OpTxnForce, "x", &force, nil), protocol.TransactionState)
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpTxnForce, "unknown to its coordinator", &force, nil))
		require.Equal(t, []string{"a1"}, readIsolated(t, c, "a"))
	})
}

func TestNewIDsStayWithinTheMemoryBudget(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		initialize := func(id int) error {
			return raw.Of(c).Ask(t.Context(), protocol.OpTxnInit, fmt.Sprint(id), &txn.Init{Timeout: time.Minute}, nil)
		}
		require.NoError(t, initialize(0))
		memory := b.Broker.Runtime().Memory
		memory.SetLimit(memory.Used() + 64<<10)
		id := 1
		for ; initialize(id) == nil; id++ {
			require.Less(t, id, 1000)
		}
		require.ErrorIs(t, initialize(id), protocol.Quota)
		require.NoError(t, initialize(0), "a known ID needs no room")
		b.Advance(time.Hour)
		require.NoError(t, initialize(id))
		require.EqualValues(t, 1, statOf(t, b.Broker, "transactional_ids_evicted"))
	})
}
