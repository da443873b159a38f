package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	nethttp "net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/monitoring"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/operate"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// httpGet serves one request from an HTTP listener attached to b.
func httpGet(t *testing.T, b *brokertest.Broker, path string) (int, string) {
	t.Helper()
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	s := monitoring.Start(l, monitoring.Options{Detail: true})
	defer func() { require.NoError(t, s.Close()) }()
	s.Attach(b.Broker, b.Server)
	c := nethttp.Client{Transport: &nethttp.Transport{DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return memnet.Dial(ctx, network, addr)
		}}}
	answer, err := c.Get("http://" + s.Addr() + path)
	require.NoError(t, err)
	body, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	return answer.StatusCode, string(body)
}

func metricValue(t *testing.T, scrape, series string) float64 {
	t.Helper()
	line := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (.*)$`).FindStringSubmatch(scrape)
	require.NotNil(t, line, series)
	v, err := strconv.ParseFloat(line[1], 64)
	require.NoError(t, err)
	return v
}

func decodeJSON[T any](t *testing.T, text string) (v T) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(text), &v), text)
	return v
}

// agreedProblems returns the broker's problems after checking that every surface shows the same ones and that
// both probes pass.
func agreedProblems(t *testing.T, b *brokertest.Broker) []string {
	t.Helper()
	got := talk(b, "", "health", "-o", "json")
	facts := decodeJSON[operate.HealthFacts](t, got.stdout)
	well := len(facts.Problems) == 0
	require.Equal(t, well, facts.OK)
	require.Equal(t, well, got.code == cli.ExitOK)
	for _, path := range []string{"/healthz", "/varz"} {
		code, body := httpGet(t, b, path)
		require.Equal(t, well || path == "/varz", code == 200, path)
		answer := decodeJSON[struct {
			Status   string
			Problems []monitoring.Problem
		}](t, body)
		texts := []string{}
		for _, p := range answer.Problems {
			texts = append(texts, p.Text)
		}
		require.Equal(t, facts.Problems, texts, path)
		require.Equal(t, facts.Status, answer.Status, path)
	}
	for _, path := range []string{"/livez", "/readyz"} {
		code, _ := httpGet(t, b, path)
		require.Equal(t, 200, code, path)
	}
	_, scrape := httpGet(t, b, "/metrics")
	require.EqualValues(t, len(facts.Problems), metricValue(t, scrape, "millrace_problems"))
	require.Equal(t, facts.Problems, decodeJSON[operate.TopFrame](t, must(t, b, "", "top", "-n", "1", "-i", "50ms", "-o", "json")).Problems)
	var notices strings.Builder
	for _, p := range facts.Problems {
		fmt.Fprintf(&notices, "problem: %s\n", p)
	}
	require.Equal(t, notices.String(), talk(b, "", "stat", "-n", "1", "-i", "50ms").stderr)
	require.Equal(t, notices.String(), talk(b, "", "topics", "ls").stderr)
	return facts.Problems
}

func onlyMatch(t *testing.T, elem ...string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(elem...))
	require.NoError(t, err)
	require.Len(t, names, 1)
	return names[0]
}

func TestEverySurfaceReportsTheSameBrokenFiles(t *testing.T) {
	remove := func(pattern string) func(*testing.T, string) {
		return func(t *testing.T, topic string) { require.NoError(t, os.RemoveAll(onlyMatch(t, topic, pattern))) }
	}
	for name, c := range map[string]struct {
		spoil         func(t *testing.T, topicDir string)
		state, metric string
	}{
		"missing segment":   {remove("1/*.wal"), "read-only", "millrace_partitions_read_only"},
		"missing partition": {remove("1"), "failed", "millrace_partitions_unavailable"},
		"empty partition": {func(t *testing.T, topic string) {
			remove("1")(t, topic)
			require.NoError(t, os.Mkdir(filepath.Join(topic, "1"), 0o700))
		}, "failed", "millrace_partitions_unavailable"},
		"missing settings": {func(t *testing.T, topic string) {
			remove("TOPIC")(t, topic)
			require.NoError(t, os.RemoveAll(filepath.Join(topic, "TOPIC.prev")))
		}, "unserved", "millrace_topics_unserved"},
		"settings of another topic": {func(t *testing.T, topic string) {
			require.NoError(t, os.Rename(topic, filepath.Join(filepath.Dir(topic), "t.00000000000000ff")))
		}, "unserved", "millrace_topics_unserved"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
				fill(t, b, 2, 3)
				b.Stop()
				must(t, b, "", "verify", b.Dir())
				c.spoil(t, onlyMatch(t, b.Dir(), "topics", "t.*"))
				got := talk(b, "", "verify", b.Dir())
				require.Equal(t, cli.ExitDamage, got.code, got.stdout+got.stderr)
				require.Contains(t, got.stdout, "millrace repair")

				b.Resume()
				problems := agreedProblems(t, b)
				require.Len(t, problems, 1)
				require.Contains(t, problems[0], "millrace repair")
				require.Regexp(t, `(?m)^t .* `+c.state+`$`, must(t, b, "", "topics", "ls"))
				_, scrape := httpGet(t, b, "/metrics")
				require.EqualValues(t, 1, metricValue(t, scrape, c.metric))
				if c.state != "unserved" {
					got = talk(b, "", "topics", "show", "t")
					require.Regexp(t, `(?m)^ +1 +`+c.state+` `, got.stdout)
					require.Contains(t, got.stderr, problems[0])
				}
			})
		})
	}
}

func TestVerifyContinuesPastAMissingManifest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		fill(t, b, 2, 3)
		b.Stop()
		for _, name := range []string{"0/MANIFEST", "0/MANIFEST.prev", "1/*.wal"} {
			require.NoError(t, os.Remove(onlyMatch(t, b.Dir(), "topics", "t.*", name)))
		}
		got := talk(b, "", "verify", b.Dir())
		require.Equal(t, cli.ExitDamage, got.code, got.stderr)
		require.Regexp(t, `0/MANIFEST: file is missing.*\n.*/1/\S+\.wal .*file is missing`, got.stdout)
	})
}

func TestPartitionRemovedUnderARunningBrokerIsReportedAndRefusesMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		fill(t, b, 2, 3)
		require.NoError(t, os.RemoveAll(onlyMatch(t, b.Dir(), "topics", "t.*", "1")))
		testenv.Sleep(11 * time.Second)
		problems := agreedProblems(t, b)
		require.Len(t, problems, 1)
		require.Regexp(t, `^t/1 .*was removed.*millrace repair`, problems[0])
		require.Equal(t, cli.ExitRuntime, talk(b, "", "produce", "t", "lost", "--partition", "1").code)
		must(t, b, "", "produce", "t", "kept", "--partition", "0")
	})
}

func TestHealthFollowsTheDiskAndRecovers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 1)
		require.Empty(t, agreedProblems(t, b))

		b.DiskFull(true) // as a quota does: the free space does not change
		require.NotEqual(t, cli.ExitOK, talk(b, "", "produce", "t", "x", "--timeout", "100ms").code)
		problems := agreedProblems(t, b)
		require.Len(t, problems, 1)
		require.Contains(t, problems[0], "the disk is full")
		b.DiskFull(false)
		must(t, b, "", "produce", "t", "x")
		require.Empty(t, agreedProblems(t, b))

		b.FailSync()
		require.NotEqual(t, cli.ExitOK, talk(b, "", "produce", "t", "x", "--partition", "1").code)
		require.Contains(t, agreedProblems(t, b)[0], "a disk call failed")
		testenv.Sleep(30 * time.Second) // for which a failed call is a problem of its own
		problems = agreedProblems(t, b)
		require.Len(t, problems, 1)
		require.Regexp(t, `^t/1 takes no messages: .*restart`, problems[0])
		must(t, b, "", "topics", "rm", "t", "--yes")
		require.Empty(t, agreedProblems(t, b), "the failed partition is gone, though storage_failures stays 1")
	})
}

// requireLag checks the lag of group g in topic t on every surface.
func requireLag(t *testing.T, b *brokertest.Broker, records int, age time.Duration) {
	t.Helper()
	type lag struct {
		Lag        int
		LagSeconds float64 `json:"lag_seconds"`
		AgeSeconds float64 `json:"age_seconds"`
	}
	show := decodeJSON[lag](t, must(t, b, "", "groups", "show", "g", "-o", "json"))
	got := talk(b, "", "check", "lag", "g", "--crit", strconv.Itoa(records), "-o", "json")
	require.EqualValues(t, 2, got.code)
	check := decodeJSON[lag](t, got.stdout)
	looked := decodeJSON[struct{ Groups []lag }](t, must(t, b, "", "top", "-n", "1", "-i", "50ms", "-o", "json")).Groups[0]
	_, scrape := httpGet(t, b, "/metrics")
	const labels = `{group="g",topic="t"}`
	require.Equal(t, []int{records, records, records, records}, []int{show.Lag, check.Lag, looked.Lag, int(metricValue(t, scrape, "millrace_group_lag_records"+labels))})
	for _, seconds := range []float64{show.LagSeconds, check.AgeSeconds, looked.LagSeconds, metricValue(t, scrape, "millrace_group_lag_seconds"+labels)} {
		require.InDelta(t, age.Seconds(), seconds, 30)
	}
}

func TestLagCountsEveryPartitionOnEverySurface(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		fill(t, b, 2, 5)
		must(t, b, "", "consume", "t", "-g", "g", "-n", "10", "-q")
		b.Advance(time.Hour)
		must(t, b, "", "topics", "set", "t", "partitions=4")
		must(t, b, "a\nb\nc\n", "produce", "t", "-", "-q", "--partition", "3")
		b.Advance(time.Hour)
		must(t, b, "d\ne\n", "produce", "t", "-", "-q", "--partition", "3")
		must(t, b, "f\n", "produce", "t", "-", "-q", "--partition", "0")
		b.Advance(time.Hour)
		requireLag(t, b, 6, 2*time.Hour)
		require.EqualValues(t, 2, talk(b, "", "check", "lag", "g", "--crit-age", "90m").code)
		require.Contains(t, must(t, b, "", "groups", "rm", "g", "--dry-run"), "2 partitions")

		must(t, b, "", "topics", "trim", "t", "--to", "end", "--yes") // past the commit of partition 0, too
		must(t, b, "g\nh\n", "produce", "t", "-", "-q", "--partition", "3")
		must(t, b, "i\n", "produce", "t", "-", "-q", "--partition", "0")
		b.Advance(time.Hour)
		requireLag(t, b, 3, time.Hour)
		for _, clean := range []bool{true, false} {
			b.Restart(clean)
			requireLag(t, b, 3, time.Hour)
		}
		got := talk(b, "", "consume", "t", "-g", "g", "--to", "end", "-q")
		require.Zero(t, got.code, got.stderr)
		require.Equal(t, 3, strings.Count(got.stdout, "\n"), "the lag is what the group then reads")
		require.Contains(t, got.stderr, "group g continues: ", "-q hides no loss")
	})
}

func TestLagLeavesOutAndMarksAPartitionThatCannotBeRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		fill(t, b, 2, 5)
		must(t, b, "", "groups", "seek", "g", "t", "--to", "start", "--yes")
		b.Stop()
		require.NoError(t, os.RemoveAll(onlyMatch(t, b.Dir(), "topics", "t.*", "1")))
		b.Resume()
		require.Regexp(t, `(?m)^g +0 +5\+\? `, must(t, b, "", "top", "-n", "1", "-i", "50ms"))
		require.Regexp(t, `^LAG WARNING - g: at most 5 records.*t/1 cannot be read.* \| lag=U;5;;0 age=U;;;0\n$`, talk(b, "", "check", "lag", "g", "--warn", "5").stdout)
	})
}

func TestCheckLagPrintsPerformanceDataWithoutExponents(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "retention=0")
		must(t, b, "", "produce", "t", "a")
		must(t, b, "", "groups", "seek", "g", "t", "--to", "start", "--yes")
		b.Advance(30 * 24 * time.Hour)
		require.Regexp(t, ` \| lag=1;;2000000;0 age=259200\d(\.\d+)?s;0\.00001;1036800;0\n$`,
			talk(b, "", "check", "lag", "g", "--crit", "2M", "--warn-age", "0.00001", "--crit-age", "12d").stdout)
	})
}
