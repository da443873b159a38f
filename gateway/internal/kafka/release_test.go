//go:build !skiplong

package kafka

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/backup"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// requireStoredShareGroup checks what share_round in test/compat/testdata/make-data.sh stored.
func requireStoredShareGroup(t *testing.T, e *env) {
	for group, want := range map[string]map[string]string{
		"unused": {"share.delivery.count.limit": "3"},
		"workers": {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "9",
			"share.record.lock.duration.ms": "60000", "share.heartbeat.interval.ms": "6000"},
	} {
		q := &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group}}}
		got := map[string]string{}
		for _, config := range e.shareAdmin().ask(q).(*kmsg.DescribeConfigsResponse).Resources[0].Configs {
			got[config.Name] = *config.Value
		}
		require.Subset(t, got, want, group)
	}

	member := e.franz(kgo.ShareGroup("workers"), kgo.ConsumeTopics("orders"))
	var got []string
	for len(got) < 2 {
		for _, r := range poll(t, member, 1) {
			got = append(got, fmt.Sprintf("%s, delivery %d", strings.TrimSpace(string(r.Value)), r.DeliveryCount()))
		}
		member.MarkAcks(kgo.AckAccept)
		require.NoError(t, member.FlushAcks(t.Context()))
	}
	require.ElementsMatch(t, []string{"RELEASE 0, delivery 3", "RELEASE 1, delivery 2"}, got)
	queue, err := e.native.DescribeSubscription(t.Context(), "orders", "workers")
	require.NoError(t, err)
	require.Equal(t, "{Accepted:6 Ready:0 Leased:0 Retrying:0 Acked:4 Dead:2 Expired:0}", fmt.Sprintf("%+v", queue.Counts))
}

func TestShareGroupOfTheReleaseOpensWhole(t *testing.T) {
	system.DependOnSources()
	for _, r := range compat.Releases {
		if !r.Since("0.5.0") {
			continue
		}
		for _, source := range []string{"data", "data.tar", "member", "member.tar"} {
			t.Run(r.Version+"/"+source, func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					dir := unpackStored(t, r, "share")
					requireStoredShareGroup(t, startOnStored(t, filepath.Join(dir, source)))
				})
			})
		}
	}
}

// unpackStored returns the directory of a release's archive, and sets the time to one second after it was written.
func unpackStored(t *testing.T, r compat.Release, archive string) string {
	dir := t.TempDir()
	require.NoError(t, compat.Unpack("../../../test/compat/testdata/"+r.Version+"/"+archive+".tar.gz", dir))
	text, err := os.ReadFile(filepath.Join(dir, "stopped"))
	require.NoError(t, err)
	stopped, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(string(text)))
	require.NoError(t, err)
	testenv.Sleep(time.Until(stopped) + time.Second)
	return dir
}

// restoreStored restores a backup into a new data directory, and returns that.
func restoreStored(t *testing.T, archive string) string {
	data := filepath.Join(t.TempDir(), "data")
	var out strings.Builder
	world := cli.World{Stdout: &out, Stderr: &out, Now: time.Now}
	require.Zero(t, cli.Run(t.Context(), []cli.Command{backup.Restore}, []string{"restore", archive, data, "--allow-expiry"}, world), out.String())
	return data
}

// startOnStored serves the directory of a standalone broker, that of a cluster's only member, or a backup.
func startOnStored(t *testing.T, source string) *env {
	switch {
	case filepath.Base(source) == "member":
		c := clustertest.New(t)
		c.NewNodeWith(source).Start()
		c.Settle()
		return inFrontOf(t, c, 1)
	case filepath.Ext(source) == ".tar":
		source = restoreStored(t, source)
	}
	return start(t, brokertest.Options{Dir: source})
}
