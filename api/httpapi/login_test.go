package httpapi_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const viewerLogin = `{"user":"viewer","password":"` + password + `"}`

// loginCluster is three nodes with the users of secured.
type loginCluster struct {
	*clustertest.Cluster
	t  *testing.T
	on [3]*api
}

func runLoginCluster(t *testing.T, options clustertest.Options, test func(*testing.T, *loginCluster)) {
	testenv.Run(t, func(t *testing.T) {
		options.Prepare, options.Server = func(disk vfs.FS) { openUsers(t, disk, nil) }, func(o *server.Options) { o.Auth = true }
		c := &loginCluster{Cluster: clustertest.Start(t, options), t: t}
		for _, n := range c.Nodes {
			c.serve(n)
		}
		test(t, c)
	})
}

func (c *loginCluster) serve(n *clustertest.Node) {
	c.on[n.Index] = serveWith(c.t, httpapi.Options{Serve: n.Server.Serve, Guard: n.Process.Options.Server.Guard, Logins: n.Member})
}

func (c *loginCluster) logIn(node int, body string) (cookie string) {
	set := c.on[node].ok("POST /v1/login", body).Cookies()[0]
	return set.Name + "=" + set.Value
}

// expect checks the status with which each node answers a cookie.
func (c *loginCluster) expect(cookie string, want ...int) {
	c.t.Helper()
	var got []int
	for _, a := range c.on {
		got = append(got, a.with("Cookie", cookie).do("GET /v1/me").StatusCode)
	}
	require.Equal(c.t, want, got)
}

func TestLoginHoldsAndEndsOnEveryNode(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		c.on[0].as("root", password).topic("t", 1)
		cookie, other := c.logIn(0, viewerLogin), c.logIn(1, viewerLogin)
		c.expect(cookie, 200, 200, 200)
		c.on[2].with("Cookie", cookie).do("DELETE /v1/topics/t").problem(403, "DENIED", "viewer")
		c.expect(cookie+"x", 401, 401, 401)

		c.Nodes[0].Kill()
		c.Nodes[0].Start()
		c.serve(c.Nodes[0])
		c.Settle()
		c.expect(cookie, 200, 200, 200)
		stream := c.on[2].with("Cookie", cookie).follow("GET /v1/topics/t/messages")
		c.on[1].with("Cookie", cookie).ok("POST /v1/logout")
		c.expect(cookie, 401, 401, 401)
		c.on[0].as("root", password).ok("POST /v1/topics/t/messages", "x")
		require.Contains(t, stream.next(), "the login has ended")
		c.expect(other, 200, 200, 200)

		for range meta.MaxUserLogins {
			cookie = c.logIn(2, viewerLogin)
		}
		c.expect(other, 401, 401, 401)
		c.expect(cookie, 200, 200, 200)
	})
}

func TestLoginEndsWithItsCredentialOnEveryNode(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		admin := c.Client(client.User("root", password))
		token, id, err := admin.NewToken(t.Context(), "viewer", time.Time{})
		require.NoError(t, err)
		byToken, seen, unseen := c.logIn(0, `{"token":"`+token+`"}`), c.logIn(0, viewerLogin), c.logIn(0, viewerLogin)
		c.expect(seen, 200, 200, 200)
		_, err = admin.PutUser(t.Context(), "viewer", access.UserChange{Password: new("another long password")})
		require.NoError(t, err)
		c.expect(seen, 401, 401, 401)
		c.expect(unseen, 401, 401, 401)
		c.expect(byToken, 200, 200, 200)
		require.NoError(t, admin.DeleteToken(t.Context(), "viewer", id))
		c.expect(byToken, 401, 401, 401)

		late := c.logIn(0, `{"user":"root","password":"`+password+`"}`)
		c.on[1] = serveWith(t, httpapi.Options{Serve: c.Nodes[1].Server.Serve, Guard: c.Nodes[1].Process.Options.Server.Guard, Logins: c.Nodes[1].Member,
			Now: func() int64 { return time.Now().Add(12*time.Hour + time.Second).UnixNano() }})
		c.expect(late, 200, 401, 200)
	})
}

func TestLoginWorksOnOneNodeWithoutAQuorum(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		before := c.logIn(1, viewerLogin)
		c.Nodes[0].Isolate()
		testenv.Sleep(5 * time.Second)
		c.expect(before, 200, 200, 200)
		c.expect(c.logIn(0, viewerLogin), 200, 401, 401)
		r := c.on[0].with("Cookie", before).do("POST /v1/logout").problem(503, "NO_QUORUM", "other nodes could not be told")
		require.Negative(t, r.Cookies()[0].MaxAge)
		c.expect(before, 401, 200, 200)
		unheardOf := c.logIn(1, viewerLogin)
		c.on[0].with("Cookie", unheardOf).do("POST /v1/logout").problem(503, "NO_QUORUM", "other nodes could not be told")
	})
}

func TestLogoutWithoutAQuorumIsRepeated(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		known, kept := c.logIn(1, viewerLogin), c.logIn(1, viewerLogin)
		c.Nodes[0].Isolate()
		testenv.Sleep(5 * time.Second)
		unheardOf := c.logIn(1, viewerLogin)
		for _, cookie := range []string{known, unheardOf} {
			c.on[0].with("Cookie", cookie).do("POST /v1/logout").problem(503, "NO_QUORUM", "")
		}
		testenv.Sleep(time.Minute)
		c.Heal()
		testenv.Sleep(20 * time.Second)

		c.Nodes[0].Kill()
		c.Nodes[0].Start()
		c.serve(c.Nodes[0])
		c.Settle()
		c.expect(known, 401, 401, 401)
		c.expect(unheardOf, 401, 401, 401)
		c.expect(kept, 200, 200, 200)
	})
}

func TestRestartedNodeRefusesALoginThatEndedWhileItWasDown(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		ended, kept := c.logIn(1, viewerLogin), c.logIn(1, viewerLogin)
		c.logIn(1, viewerLogin) // so that node 0 has stored the commit of the others
		testenv.Sleep(time.Minute)
		c.Nodes[0].Stop()
		c.Leader("", 0)
		c.on[1].with("Cookie", ended).ok("POST /v1/logout")

		c.Nodes[1].Stop()
		c.Nodes[2].Stop()
		c.Nodes[0].Start()
		c.serve(c.Nodes[0])
		for _, cookie := range []string{ended, kept} {
			c.on[0].with("Cookie", cookie).do("GET /v1/me").problem(503, "NO_QUORUM", "has not caught up")
		}
		c.on[0].with("Cookie", kept+"; "+c.logIn(0, viewerLogin)).ok("GET /v1/me")

		for _, n := range c.Nodes[1:] {
			n.Start()
			c.serve(n)
		}
		c.Settle()
		c.expect(ended, 401, 401, 401)
		c.expect(kept, 200, 200, 200)

		c.Nodes[0].Kill()
		c.Leader("", 0)
		c.Nodes[0].Start()
		c.serve(c.Nodes[0])
		c.expect(kept, 200, 200, 200) // the first request waits for the node to catch up
	})
}

// lagging is a node that knows the metadata leader and cannot catch up while behind is set.
type lagging struct {
	server.Cluster
	behind *atomic.Bool
}

func (l lagging) CaughtUp() bool { return !l.behind.Load() }

func TestANodeThatIsCatchingUpChecksNoPasswordAndCountsNoFailure(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var behind atomic.Bool
		c := &loginCluster{t: t, Cluster: clustertest.Start(t, clustertest.Options{Prepare: func(disk vfs.FS) { openUsers(t, disk, nil) },
			Server: func(o *server.Options) { o.Auth, o.Cluster = true, lagging{o.Cluster, &behind} }})}
		c.serve(c.Nodes[0])
		behind.Store(true)
		for range 20 {
			c.on[0].do("POST /v1/login", viewerLogin).problem(503, "NO_QUORUM", "has not caught up")
		}
		behind.Store(false)
		c.logIn(0, viewerLogin)
	})
}

// startWaits starts each kind of waiting request on the empty topic t. ended requires that all have been refused.
func (a *api) startWaits() (ended func()) {
	stream, last := a.follow("GET /v1/topics/t/messages"), make(chan string, 1)
	go func() { last <- stream.next() }()
	waits := []<-chan reply{a.start("GET /v1/topics/t/messages?wait=5m"), a.start("POST" + q + "/receive?wait=5m")}
	testenv.Sleep(2 * time.Second)
	require.Zero(a.t, len(last)+len(waits[0])+len(waits[1]), "a request ended early")
	return func() {
		testenv.Sleep(2 * time.Second)
		require.Equal(a.t, []int{1, 1, 1}, []int{len(last), len(waits[0]), len(waits[1])}, "the stream, the read and the receive")
		require.Contains(a.t, <-last, "UNAUTHENTICATED")
		for _, answer := range waits {
			(<-answer).problem(401, "UNAUTHENTICATED", "")
		}
		a.do("GET /v1/me").problem(401, "UNAUTHENTICATED", "")
	}
}

func TestALogoutEndsWaitingRequestsOnAnotherNode(t *testing.T) {
	runLoginCluster(t, clustertest.Options{}, func(t *testing.T, c *loginCluster) {
		c.on[0].as("root", password).topic("t", 3)
		cookie := c.logIn(0, `{"user":"root","password":"`+password+`"}`)
		ended := c.on[1].with("Cookie", cookie).startWaits()
		c.on[2].with("Cookie", cookie).ok("POST /v1/logout")
		ended()
	})
}
