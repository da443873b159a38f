package compat

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func statusOf(t *testing.T, c *client.Client, topic, queue string, job client.Job) client.JobStatus {
	t.Helper()
	q, err := c.Queue(topic, queue, client.NoCreate())
	require.NoError(t, err)
	status, err := q.Status(t.Context(), job)
	require.NoError(t, err)
	return status
}

// requireKeyedQueues checks what keys_round in make-data.sh stored.
func requireKeyedQueues(t *testing.T, c *client.Client) {
	fair, err := c.DescribeSubscription(t.Context(), "tenants", "q")
	require.NoError(t, err)
	require.Subset(t, fair.Spec.Settings, protocol.SubscriptionSettings{
		{ID: protocol.SettingFair, Value: 1}, {ID: protocol.SettingKeyInFlight, Value: 2}, {ID: protocol.SettingRetain, Value: 1}})
	for round := range uint64(2) {
		for _, id := range []string{"ready-", "delayed-"} {
			status := statusOf(t, c, "tenants", "q", client.JobWithID(fmt.Sprint(id, round)))
			require.Equal(t, "cancelled", status.State.String(), "%s%d", id, round)
		}
		replaced := statusOf(t, c, "edits", "q", client.JobAt(0, 2*round))
		require.Equal(t, 2*round+1, replaced.SupersededBy)
	}

	hashed, err := c.DescribeTopic(t.Context(), "_hashed")
	require.NoError(t, err)
	require.Subset(t, hashed.Settings, protocol.TopicSettings{{ID: protocol.SettingKeyHash, Value: uint64(protocol.KeyHashMurmur2)}})
	require.ElementsMatch(t, []string{"key-0", "key-1"}, values(t, c, "_hashed"))

	require.Empty(t, workOn(t, c, "edits", "q", 1), "the quiet period has not ended")
	testenv.Sleep(time.Hour) // the cancelled delays would be due too
	require.Equal(t, []string{"second#1"}, workOn(t, c, "edits", "q", 2))
	jobs := workOn(t, c, "tenants", "q", 9)
	require.ElementsMatch(t, strings.Fields("big-0-0#1 big-0-1#1 big-0-2#1 small-0#1 big-1-0#1 big-1-1#1 big-1-2#1 small-1#1"), jobs)
	require.Subset(t, jobs[:4], []string{"small-0#1", "small-1#1"}, "the keys take turns")
}

func TestFairAndDebouncedQueuesOpenWhole(t *testing.T) {
	t.Run("broker", func(t *testing.T) {
		eachArchiveWithRelease(t, "0.5.0", "keys", func(t *testing.T, r Release, dir string) {
			data := filepath.Join(dir, "data")
			requireSound(t, data, standaloneFormat(r, 4))
			requireKeyedQueues(t, testenv.Start(t, brokertest.Options{Dir: data}).Client())
		})
	})
	t.Run("member", func(t *testing.T) {
		eachArchive(t, "0.5.0", "keys", func(t *testing.T, dir string) {
			c := clustertest.New(t, clustertest.Options{})
			c.NewNodeWith(filepath.Join(dir, "member")).Start()
			c.Settle()
			requireKeyedQueues(t, c.Client())
		})
	})
	for _, archive := range []string{"data.tar", "member.tar"} {
		t.Run(archive, func(t *testing.T) {
			eachArchive(t, "0.5.0", "keys", func(t *testing.T, dir string) {
				requireKeyedQueues(t, testenv.Start(t, brokertest.Options{Dir: restore(t, filepath.Join(dir, archive))}).Client())
			})
		})
	}
}

func TestRecoveryUsesTheScanPointOfTheRelease(t *testing.T) {
	eachArchiveWithRelease(t, "0.5.0", "scan-point", func(t *testing.T, r Release, dir string) {
		data, logFile := filepath.Join(dir, "data"), filepath.Join(dir, "log")
		requireSound(t, data, standaloneFormat(r, 1))
		log, err := os.Create(logFile)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, log.Close()) })
		b := testenv.Start(t, brokertest.Options{Dir: data, Log: log})
		require.Regexp(t, `topic=large .*scanned \d frames?,`, firstLine(t, dir, "log"), "only the last few of 91 frames are scanned")

		var want []string
		for n := range 90 {
			want = append(want, fmt.Sprintf("%0100000d", n))
		}
		require.True(t, slices.Equal(append(want, "last"), values(t, b.Client(), "large")))
	})
}

// The SDK's gate runs these tasks with today's Python client.
func TestStoredPythonTasksOpenWhole(t *testing.T) {
	eachArchive(t, "0.5.0", "tasks", func(t *testing.T, dir string) {
		const topic, queue = "tasks.default", "workers"
		c := testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")}).Client()
		for id, want := range map[string]string{"done": "acked", "failed": "dead", "ready": "ready", "delayed": "delayed", "cancelled": "cancelled"} {
			require.Equal(t, want, statusOf(t, c, topic, queue, client.JobWithID(id)).State.String(), id)
		}
		require.Equal(t, "5", statusOf(t, c, topic, queue, client.JobWithID("done")).Result)
		require.Contains(t, statusOf(t, c, topic, queue, client.JobWithID("failed")).Error, "no prices")

		testenv.Sleep(time.Hour)
		calls := workOn(t, c, topic, queue, 3)
		require.Len(t, calls, 2)
		require.JSONEq(t, `{"task":"shop.total","args":[[10,20]],"kwargs":{"discount":5}}`, strings.TrimSuffix(calls[0], "#1"))
		require.JSONEq(t, `{"task":"shop.total","args":[[7]],"kwargs":{}}`, strings.TrimSuffix(calls[1], "#1"))
	})
}

// requirePoint checks a data directory with the first n messages of store_points, of which only the last is not acked.
func requirePoint(t *testing.T, data string, n int) {
	t.Helper()
	want := []string{"first", "second", "third"}[:n]
	c := testenv.Start(t, brokertest.Options{Dir: data}).Client()
	require.Equal(t, want, values(t, c, "events"))
	require.Equal(t, []string{want[n-1] + "#1"}, workOn(t, c, "events", "q", n))
}

func TestBackupContinuesInAStoreOfTheRelease(t *testing.T) {
	eachArchive(t, "0.5.0", "store", func(t *testing.T, dir string) {
		data, store := filepath.Join(dir, "data"), filepath.Join(dir, "data.store")
		b := testenv.Start(t, brokertest.Options{Dir: data})
		producer, err := b.Client().NewProducer()
		require.NoError(t, err)
		_, err = producer.Send(t.Context(), client.Message{Topic: "events", Value: []byte("fourth")})
		require.NoError(t, err)
		require.NoError(t, producer.Close(t.Context()))

		// A release that records its machine is given time to show that it still runs.
		ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute)
		defer stop()
		var out strings.Builder
		args := []string{"backup", data, "--follow", store, "--every", "20s"}
		world := cli.World{Env: []string{"GOMEMLIMIT=off"}, Stdout: &out, Stderr: &out, Now: time.Now}
		require.Zero(t, cli.Run(ctx, []cli.Command{backup.Backup}, args, world), out.String())
		require.Contains(t, out.String(), "is up to date at point 2/2")

		requirePoint(t, restore(t, store, "--at", "2/1"), 3)
		newest := testenv.Start(t, brokertest.Options{Dir: restore(t, store)}).Client()
		require.Equal(t, []string{"first", "second", "third", "fourth"}, values(t, newest, "events"))
	})
}

func TestBackupStoresOfTheReleaseRestoreEachPoint(t *testing.T) {
	eachArchive(t, "0.5.0", "store", func(t *testing.T, dir string) {
		for _, name := range []string{"data.store", "member.store"} {
			store := filepath.Join(dir, name)
			var out strings.Builder
			exit := cli.Run(t.Context(), []cli.Command{backup.VerifyStore}, []string{"backups", "verify", store}, cli.World{Stdout: &out, Stderr: &out, Now: time.Now})
			require.Zero(t, exit, out.String())
			for i, point := range []string{"1/1", "1/2", "2/1"} {
				requirePoint(t, restore(t, store, "--at", point), i+1)
			}
		}
		requirePoint(t, restore(t, filepath.Join(dir, "survivor.tar")), 3)
	})
}
