package compat

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// writtenSince030 is what two rounds of since030 in make-data.sh store. The gateway's tests open the queue through SQS.
var writtenSince030 = Parse(`invoices: 1 partitions, compacted false, 0 archived
invoices/0: ok, ends at 2
invoices/0@0 =1 []
invoices/0@1 =2 []
queue sqs: {Accepted:4 Ready:2 Leased:2 Retrying:0 Acked:0 Dead:0 Expired:0}
tasks.fifo: 1 partitions, compacted false, 0 archived
tasks.fifo/0: ok, ends at 4
tasks.fifo/0@0 g1=held-1 []
tasks.fifo/0@1 g1=next-1 []
tasks.fifo/0@2 g2=held-2 []
tasks.fifo/0@3 g2=next-2 []`)

// requireSchemaEnforced checks that the topic invoices has its setting and both versions of its schema.
func requireSchemaEnforced(t *testing.T, c *client.Client) {
	ctx := t.Context()
	for version := uint32(1); version <= 2; version++ {
		schema, err := c.DescribeSchema(ctx, "invoices", version)
		require.NoError(t, err)
		require.JSONEq(t, fmt.Sprintf(`{"minimum":%d}`, version), string(schema.Document))
	}
	p, err := c.NewProducer()
	require.NoError(t, err)
	_, err = p.Send(ctx, client.Message{Topic: "invoices", Value: []byte("1")})
	_, rule, _ := client.SchemaViolation(err)
	require.Equal(t, "minimum", rule)
	_, err = p.Send(ctx, client.Message{Topic: "invoices", Value: []byte("2")})
	require.NoError(t, err)
	require.NoError(t, p.Close(ctx))

	info, err := c.DescribeTopic(ctx, "invoices")
	require.NoError(t, err)
	appendTime, _ := info.Settings.Get(protocol.SettingLogAppendTime)
	require.EqualValues(t, 1, appendTime)
}

// requireLogins checks that a node accepts the cookies of a fixture. The first is in a snapshot of the metadata, and
// the second in its log.
func requireLogins(t *testing.T, dir string, n *clustertest.Node) {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	api := httpapi.Start(l, httpapi.Options{Serve: n.Server.Serve, Guard: n.Process.Options.Server.Guard, Logins: n.Member})
	defer func() { require.NoError(t, api.Shutdown(t.Context())) }()
	web := http.Client{Transport: &http.Transport{DialContext: memnet.Dial, DisableKeepAlives: true}}
	first, second := firstLine(t, dir, "cookie-1"), firstLine(t, dir, "cookie-2")
	for cookie, status := range map[string]int{first: http.StatusOK, second: http.StatusOK, second + "X": http.StatusUnauthorized} {
		request, err := http.NewRequest(http.MethodGet, "http://"+l.Addr().String()+"/v1/topics/orders", nil)
		require.NoError(t, err)
		request.Header.Set("Cookie", cookie)
		response, err := web.Do(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, status, response.StatusCode, cookie)
	}
}

func TestPendingTransactionOfTheReleaseCompletesOnce(t *testing.T) {
	for name, open := range map[string]func(*testing.T, string) *client.Client{
		"pending":         func(t *testing.T, dir string) *client.Client { return openFixture(t, dir).Client(admin) },
		"pending-cluster": func(t *testing.T, dir string) *client.Client { return openCluster(t, dir).Client(admin) },
	} {
		t.Run(name, func(t *testing.T) {
			eachArchive(t, "0.3.0", name, func(t *testing.T, dir string) {
				segments, err := filepath.Glob(filepath.Join(dir, "data*", "topics", "target.*", "0", "*.wal"))
				require.NoError(t, err)
				for _, segment := range segments {
					log, err := os.ReadFile(segment)
					require.NoError(t, err)
					require.NotContains(t, string(log), "pending", "the fixture's transaction is already delivered")
				}
				c := open(t, dir)
				testenv.Sleep(10 * time.Second)
				require.Equal(t, Parse(`source: 1 partitions, compacted false, 0 archived
source/0: ok, ends at 1
source/0@0 =pending []
target: 1 partitions, compacted false, 0 archived
target/0: ok, ends at 1
target/0@0 =pending []
user admin`), contents(t, c))
			})
		})
	}
}
