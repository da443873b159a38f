package repair

import (
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	states "github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/testenv"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// archivedTransactions returns a stopped broker's files, in which the archive of t has an aborted and a committed message.
func archivedTransactions(t *testing.T) files {
	disk := vfs.NewMem()
	b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
	cl := b.Client()
	_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicArchive(true), client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute))
	require.NoError(t, err)
	p, err := cl.NewTransactionalProducer(t.Context(), "billing")
	require.NoError(t, err)
	for _, value := range []string{"aborted", "committed"} {
		tx, err := p.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
		require.NoError(t, err)
		if value == "aborted" {
			require.NoError(t, tx.Abort(t.Context()))
		} else {
			require.NoError(t, tx.Commit(t.Context()))
		}
	}
	testenv.Sleep(5 * time.Minute)
	info, err := cl.DescribeTopic(t.Context(), "t")
	require.NoError(t, err)
	require.EqualValues(t, 2, info.Partitions[0].Start)
	require.NoError(t, cl.Close())
	b.Stop()
	return snapshot(t, disk, ".")
}

func TestArchiveHidesAbortedMessagesAfterTheLossOfAllCheckpoints(t *testing.T) {
	for _, loss := range []string{"repaired", "damaged", "deleted"} {
		testenv.Run(t, func(t *testing.T) {
			f := archivedTransactions(t)
			for _, name := range f.match("0/*.state") {
				f.flip(name, len(f[name])/2)
			}
			if loss == "deleted" {
				f.remove("0/*.state*")
			}
			disk := f.disk(t)
			if loss == "repaired" {
				var out strings.Builder
				call := &cli.Call{World: cli.World{Stdout: &out, Stderr: &out, Now: time.Now}, Args: []string{"memory"}}
				flags := flag.NewFlagSet("repair", flag.ContinueOnError)
				consent := verb.ConsentFlags(flags, "repaired")
				require.NoError(t, flags.Parse([]string{"--yes"}))
				require.NoError(t, run(t.Context(), call, disk, nil, consent))
				require.Contains(t, out.String(), "transactions may be in doubt; start the broker, and run: millrace transactions ls --topic t\n")
			}
			b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
			for range 2 {
				var values []string
				for r, err := range b.Client().Read(t.Context(), "t", client.IncludeDeleted(), client.From(protocol.Start), client.Until(protocol.End)) {
					require.NoError(t, err)
					values = append(values, string(r.Value))
				}
				require.Equal(t, []string{"committed"}, values)
				b.Restart(false)
			}
		})
	}
}

func TestArchiveWithoutTheEndOfATransactionLeavesItInDoubt(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		disk := vfs.NewMem()
		b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = disk }})
		cl := b.Client()
		_, err := cl.EnsureTopic(t.Context(), "t", client.TopicPartitions(1), client.TopicArchive(true), client.TopicRetention(time.Minute), client.TopicSegmentAge(time.Minute))
		require.NoError(t, err)
		p, err := cl.NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		for _, commits := range []bool{true, false} { // the message and the outcome are in different segments
			tx, err := p.Begin(t.Context())
			require.NoError(t, err)
			_, err = tx.Send(t.Context(), client.Message{Topic: "t", Value: []byte("m")})
			require.NoError(t, err)
			require.NoError(t, states.Core(partitionOf(t, b.Broker)).Log().Seal())
			if commits {
				require.NoError(t, tx.Commit(t.Context()))
			} else {
				require.NoError(t, tx.Abort(t.Context()))
			}
		}
		testenv.Sleep(5 * time.Minute)
		require.NoError(t, cl.Close())
		b.Stop()

		f := snapshot(t, disk, ".")
		f.remove("0/*.state*")
		archived := f.match("0/archive/*.wal")
		require.GreaterOrEqual(t, len(archived), 3)
		delete(f, archived[2])
		part := partitionOf(t, testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { o.FS = f.disk(t) }}).Broker)
		open := states.OpenTransactions(states.Core(part))
		require.Len(t, open, 1)
		require.True(t, txnstate.InDoubt(open[0].Epoch))
		require.EqualValues(t, 1, states.Core(part).Stable().Offset)
	})
}
