package integration

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/broker/node/api"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

var web = &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, DisableKeepAlives: true}}

// serve adds the API to a node, and returns the URL of the messages of topic t.
func serve(t *testing.T, n *node.Node) string {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	api.Serve(n, l)
	return "http://" + l.Addr().String() + "/v1/topics/t/messages"
}

func succeeded(r *http.Response, err error) bool {
	if err != nil {
		return false
	}
	defer r.Body.Close()
	_, err = io.Copy(io.Discard, r.Body)
	return err == nil && r.StatusCode/100 == 2
}

func TestDrainAnswersLongPollsBeforeTheServerStops(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, err := node.Start(node.Options{
			Broker: broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }},
			Listen: func(*server.Options) (net.Listener, error) { return memnet.Listen("127.0.0.1:0") },
		})
		require.NoError(t, err)
		url := serve(t, n)
		require.True(t, succeeded(web.Post(url, "text/plain", strings.NewReader("a"))))
		answered := make(chan bool, 1)
		go func() { answered <- succeeded(web.Get(url + "?from=latest&wait=20s")) }()
		synctest.Wait()
		require.Empty(t, answered)

		require.NoError(t, n.Drain(t.Context(), 0, 10*time.Second, nil))
		require.True(t, <-answered)
		require.NoError(t, n.Close())
	})
}

func TestAPIOfAMemberEndsWithIt(t *testing.T) {
	for name, end := range map[string]func(*clustertest.Node){"stop": (*clustertest.Node).Stop, "kill": (*clustertest.Node).Kill} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				c := clustertest.Start(t)
				var urls []string
				for i, n := range c.Nodes {
					urls = append(urls, serve(t, n.Process))
					require.True(t, succeeded(web.Post(urls[i], "text/plain", strings.NewReader("a"))))
				}
				end(c.Nodes[0])
				c.Settle()
				_, err := web.Get(urls[0])
				require.ErrorContains(t, err, "refused")
				require.True(t, succeeded(web.Get(urls[1])))
			})
		})
	}
}

func TestChangedLimitsApplyToHTTPClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		n, err := node.Start(node.Options{
			Broker: broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }},
			Listen: func(*server.Options) (net.Listener, error) { return memnet.Listen("127.0.0.1:0") },
		})
		require.NoError(t, err)
		defer func() { require.NoError(t, n.Close()) }()
		url := serve(t, n)
		require.True(t, succeeded(web.Post(url, "text/plain", strings.NewReader("a"))))

		const polls = 4
		answeredPolls := func() (answered int) {
			results := make(chan bool, polls)
			for range polls {
				go func() { results <- succeeded(web.Get(url + "?from=latest&wait=20s")) }()
				synctest.Wait()
			}
			for range polls {
				if <-results {
					answered++
				}
			}
			return answered
		}
		n.SetLimits(server.Limits{Connections: 2, Handles: 100, Subscriptions: 100})
		require.Equal(t, 2, answeredPolls())

		// The API must open further connections to the broker, which allows one reader on each.
		n.SetLimits(server.Limits{Connections: 100, Handles: 100, Subscriptions: 1})
		require.Equal(t, polls, answeredPolls())
	})
}
