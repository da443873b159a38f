package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/definitions"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// backlogJobs is the number of jobs that store_backlog in make-data.sh leaves, each with a key of its own.
const backlogJobs = 100

// workOffBacklog requires that both queues get every waiting job, that the dead letters return to their queue, and that
// each key keeps its partition.
func workOffBacklog(t *testing.T, c *client.Client) {
	var jobs []string
	for n := range backlogJobs {
		jobs = append(jobs, fmt.Sprintf("job-%d#1", n))
	}
	for _, queue := range []string{"billing", "mailer"} {
		require.ElementsMatch(t, jobs, workOn(t, c, "backlog", queue, backlogJobs), queue)
	}

	billing, err := c.Queue("backlog", "billing", client.NoCreate())
	require.NoError(t, err)
	_, err = billing.Redrive(t.Context(), client.RedriveOptions{})
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"poison-0#1", "poison-1#1", "poison-2#1"}, workOn(t, c, "backlog", "billing", 3))

	partitionOf := map[string]uint32{}
	for r, err := range c.Read(t.Context(), "backlog", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(t, err)
		if len(r.Key) > 0 {
			partitionOf[string(r.Key)] = r.Partition
		}
	}
	require.NotEmpty(t, partitionOf)
	p, err := c.NewProducer()
	require.NoError(t, err)
	for key, partition := range partitionOf {
		ack, err := p.Send(t.Context(), client.Message{Topic: "backlog", Key: []byte(key)})
		require.NoError(t, err)
		require.Equal(t, partition, ack.Partition, key)
	}
	require.NoError(t, p.Close(t.Context()))
}

// eachCopy runs a test on the standalone broker, the member and the backup in an archive of each release since a version.
func eachCopy(t *testing.T, since, archive string, test func(*testing.T, *client.Client)) {
	for name, open := range map[string]func(t *testing.T, dir string) *client.Client{
		"broker": func(t *testing.T, dir string) *client.Client {
			return testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")}).Client()
		},
		"member": func(t *testing.T, dir string) *client.Client {
			c := clustertest.New(t)
			c.NewNodeWith(filepath.Join(dir, "member")).Start()
			c.Settle()
			return c.Client()
		},
		"backup": func(t *testing.T, dir string) *client.Client {
			return testenv.Start(t, brokertest.Options{Dir: restore(t, filepath.Join(dir, "data.tar"))}).Client()
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachArchive(t, since, archive, func(t *testing.T, dir string) { test(t, open(t, dir)) })
		})
	}
}

func TestBacklogOfTheReleaseOpensWhole(t *testing.T) { eachCopy(t, "0.9.0", "backlog", workOffBacklog) }

// Release 0.9.0 would have removed the jobs after 7 days, and the dead letters after 14.
func TestBacklogOfTheReleaseOutlastsItsRetention(t *testing.T) {
	eachArchive(t, "0.9.0", "backlog", func(t *testing.T, dir string) {
		b := testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")})
		for range 30 {
			b.Advance(24 * time.Hour)
			testenv.Sleep(time.Minute) // for a round of retention
		}
		workOffBacklog(t, b.Client())
	})
}

func TestRewindsThatTheReleaseWithdrewStayWithdrawn(t *testing.T) {
	eachCopy(t, "0.9.0", "withdrawn", func(t *testing.T, c *client.Client) {
		for _, round := range storedRounds {
			require.Equal(t, []string{"new#1"}, workOn(t, c, "views-"+round, "q", 2))
		}
	})
}

// apply requires that the command apply succeeds as the fixtures' admin.
func apply(t *testing.T, b *brokertest.Broker, args ...string) {
	t.Helper()
	password := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(password, []byte("admin-fixture-password"), 0o600))
	var out strings.Builder
	env := []string{"MILLRACE_ADDR=" + b.Addr(), "MILLRACE_USER=admin", "MILLRACE_PASSWORD_FILE=" + password}
	world := cli.World{Env: env, Stdout: &out, Stderr: &out, Now: time.Now, Dialer: b.Dial}
	exit := cli.Run(t.Context(), []cli.Command{definitions.Apply}, append([]string{"apply"}, args...), world)
	require.Zero(t, exit, out.String())
}

func TestDefinitionsOfTheReleaseApply(t *testing.T) {
	eachArchive(t, "0.9.0", "definitions", func(t *testing.T, dir string) {
		written, exported := filepath.Join(dir, "shop.conf"), filepath.Join(dir, "exported.conf")
		b := openFixture(t, dir)
		apply(t, b, "-f", written, "--check")
		apply(t, b, "-f", exported, "--strict") // the upgrade is no drift

		for _, file := range []string{written, exported} {
			require.NoError(t, b.Client(admin).DeleteTopic(t.Context(), "sales"))
			apply(t, b, "-f", file)
			apply(t, b, "-f", written, "--check")
		}
	})
}
