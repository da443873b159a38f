package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// storedRounds are those of store_unfinished in make-data.sh. The first is in checkpoints, the second only in the logs.
var storedRounds = []string{"0", "1"}

func glob(t *testing.T, elements ...string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(elements...))
	require.NoError(t, err)
	return names
}

// requireChunks requires that the newest checkpoint of a log depends on chunks. The directory is a pattern.
func requireChunks(t *testing.T, data, log string) {
	t.Helper()
	checkpoints := glob(t, data, log, "*.state")
	require.NotEmpty(t, checkpoints, log)
	name := slices.Max(checkpoints)
	content, err := os.ReadFile(name)
	require.NoError(t, err)
	file, err := checkpointfile.Decode(filepath.Base(filepath.Dir(name)), name, content)
	require.NoError(t, err)
	require.NotEmpty(t, file.Chunks(), name)
}

// requireAppendedAccess requires that the file ACCESS has this text only in the edits after its table.
func requireAppendedAccess(t *testing.T, data, text string) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(data, "ACCESS"))
	require.NoError(t, err)
	table, edits := auth.SplitEdits(content)
	require.NotContains(t, string(table), text)
	require.Contains(t, string(edits), text)
}

// requireTeller checks the password and the rule of the user that a round has added.
func requireTeller(t *testing.T, open opener, round string) {
	c := open(client.User("teller-"+round, "app-fixture-password"))
	_, err := c.NewTransactionalProducer(t.Context(), "other")
	require.ErrorIs(t, err, protocol.Denied)
	p, err := c.NewTransactionalProducer(t.Context(), "till-"+round)
	require.NoError(t, err)
	require.NoError(t, p.Close(t.Context()))
}

// requireUnfinishedFiles checks that a data directory has the forms that it is meant to cover.
func requireUnfinishedFiles(t *testing.T, r Release, data string, format int) {
	requireSound(t, data, format)
	requireAppendedAccess(t, data, "till-1")
	requireChunks(t, data, "topics/reports-0.*/0")
	for _, topic := range []string{"transfers-0", "albums-0", "_millrace.transactions"} {
		require.NotEmpty(t, glob(t, data, "topics", topic+".????????????????", "*", "*.state"), topic)
	}
	for _, checkpoint := range glob(t, data, "topics", "*-1.*", "*", "*.state") {
		require.Regexp(t, `/(stock|scans)-1\.`, checkpoint, "only rewritten logs need a checkpoint")
	}
	if r.Since("0.8.0") {
		for _, round := range storedRounds {
			requireRewindClientFiles(t, data, round)
		}
	}
}

func TestUnfinishedWorkOfTheReleaseContinues(t *testing.T) {
	eachArchiveWithRelease(t, "0.6.0", "unfinished", func(t *testing.T, r Release, dir string) {
		requireUnfinishedFiles(t, r, filepath.Join(dir, "data"), formatsOf(r).node)
		b := openFixture(t, dir)
		for _, round := range storedRounds {
			unfinished{t, r, b.Client(admin), round}.finish()
			requireTeller(t, b.Client, round)
		}
		require.Empty(t, b.Broker.Health().Findings)
	})
}

func TestOpenTransactionsOfTheReleaseTimeOut(t *testing.T) {
	eachArchiveWithRelease(t, "0.6.0", "unfinished", func(t *testing.T, r Release, dir string) {
		b := openFixture(t, dir)
		b.Restart(true) // on what today's broker has written
		b.Advance(time.Hour)
		for _, round := range storedRounds {
			u := unfinished{t, r, b.Client(admin), round}
			u.finishTransfers("committed", "behind")
			u.requireTransactions(map[string]string{"open": "aborted", "abandoned": "aborted"})
			u.finishFlows()
			if u.hasFilters() {
				u.finishFiltered(false)
			}
			if u.hasRewinds() {
				u.finishRewindClient()
			}
		}
	})
}

func TestUnfinishedWorkOfTheReleaseContinuesInACluster(t *testing.T) {
	eachArchiveWithRelease(t, "0.6.0", "unfinished-cluster", func(t *testing.T, r Release, dir string) {
		for name, format := range map[string]int{"data": formatsOf(r).node, "data2": memberFormat(r, 4), "data3": memberFormat(r, 4)} { // the first was standalone
			data := filepath.Join(dir, name)
			requireUnfinishedFiles(t, r, data, format)
			require.Regexp(t, fmt.Sprintf("^millrace cluster %d ", formatsOf(r).cluster), firstLine(t, data, "CLUSTER"))
		}
		c := openCluster(t, dir)
		c.Nodes[0].Kill()
		c.Settle()
		for _, round := range storedRounds {
			unfinished{t, r, c.Client(admin), round}.finish()
			requireTeller(t, c.Client, round)
		}
	})
}

func TestBackupsOfUnfinishedWorkRestore(t *testing.T) {
	for _, archive := range []string{"unfinished", "unfinished-cluster"} {
		for source, rounds := range map[string][]string{"backup.tar": storedRounds, "data.store": storedRounds, "data.store --at 1/1": storedRounds[:1]} {
			t.Run(archive+"/"+source, func(t *testing.T) {
				eachArchiveWithRelease(t, "0.6.0", archive, func(t *testing.T, r Release, dir string) {
					requireBackupFormat(t, filepath.Join(dir, "backup.tar"), formatsOf(r).backup)
					args := strings.Fields(source)
					data := restore(t, filepath.Join(dir, args[0]), args[1:]...)
					requireSound(t, data, restoredFormat)
					requireChunks(t, data, "topics/reports-0.*/0")
					require.Len(t, glob(t, data, "topics", "transfers-*"), len(rounds))
					if r.Since("0.8.0") {
						for _, round := range rounds {
							requireRewindClientFiles(t, data, round)
						}
					}
					c := testenv.Start(t, brokertest.Options{Dir: data}).Client()
					for _, round := range rounds {
						unfinished{t, r, c, round}.finishRestored()
					}
				})
			})
		}
	}
}

// What store_chunks in make-data.sh stores.
const (
	chunkedIDs    = 15000
	chunkedDelays = 17000
)

func TestChunkedCheckpointsOfTheReleaseOpenWhole(t *testing.T) {
	eachArchiveWithRelease(t, "0.6.0", "chunks", func(t *testing.T, r Release, dir string) {
		data := filepath.Join(dir, "data")
		for _, log := range []string{"topics/ids.*/0", "topics/delays.*/0", "meta"} {
			requireChunks(t, data, log)
		}
		requireSound(t, data, formatsOf(r).node)
		testenv.Sleep(2 * time.Hour) // the delays are due
		cluster := clustertest.New(t, clustertest.Options{})
		cluster.NewNodeWith(data).Start()
		cluster.Settle()
		c := cluster.Client()

		p, err := c.NewProducer()
		require.NoError(t, err)
		for n := range chunkedIDs + 1 {
			require.NoError(t, p.Async(client.Message{Topic: "ids", ID: strconv.Itoa(n), Value: []byte("v")}, nil))
		}
		require.NoError(t, p.Close(t.Context()))
		require.Equal(t, chunkedIDs+1, len(values(t, c, "ids")), "only the last ID is new")

		testenv.Sleep(10 * time.Second)
		due := values(t, c, "delays")
		require.Equal(t, chunkedDelays, len(due))
		for n, value := range due {
			require.Equal(t, strconv.Itoa(n), value)
		}

		for n := range uint32(70) { // a snapshot with chunks has at least these
			schema, err := c.DescribeSchema(t.Context(), fmt.Sprint("typed-", n/10), 1+n%10)
			require.NoError(t, err)
			require.Contains(t, string(schema.Document), fmt.Sprintf(`"minimum":%d,`, n))
		}
	})
}
