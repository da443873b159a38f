package httpapi_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// token returns a view of the API with a new token of a user.
func (s secured) token(user string) *api {
	token, _, err := s.admin.NewToken(context.Background(), user, time.Time{})
	require.NoError(s.t, err)
	return s.with("Authorization", "Bearer "+token)
}

func TestRightsAreCheckedBeforeAnythingIsParsed(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		_, err := s.admin.PutUser(context.Background(), "nobody", access.UserChange{New: true})
		require.NoError(t, err)
		nobody := s.token("nobody")
		var open []string
		for _, line := range s.examplePaths() {
			if r := nobody.do(line+"?%zz", "{"); r.StatusCode != http.StatusBadRequest {
				r.problem(403, "DENIED", "which user nobody does not have")
			} else {
				open = append(open, line)
			}
		}
		slices.Sort(open)
		require.Equal(t, []string{"GET /v1/binding", "GET /v1/health", "GET /v1/me", "GET /v1/openapi.json", "GET /v1/overview", "GET /v1/settings", "POST /v1/login", "POST /v1/logout"}, open)
		require.Contains(t, s.audit.String(), `audit=denied user=nobody`)
	})
}

func TestStrangersGiveWayToUsers(t *testing.T) {
	const me = "GET /v1/me HTTP/1.1\r\nHost: localhost\r\n"
	for _, limits := range []httpapi.Options{{Connections: 5}, {Strangers: 4}} {
		runSecured(t, func(t *testing.T, s secured) {
			s.api = serve(t, s.broker, func(o *httpapi.Options) {
				o.Guard, o.Connections, o.Strangers = s.guard, limits.Connections, limits.Strangers
			})
			request := me + "Authorization: " + s.as("app", password).header[1] + "\r\n\r\n"
			early := s.raw(request)
			s.readReply(early).has("user", "app")
			var strangers []net.Conn
			for range 20 {
				strangers = append(strangers, s.raw(me+"\r\n"))
				s.readReply(strangers[len(strangers)-1]).problem(401, "UNAUTHENTICATED", "")
			}
			s.readReply(s.raw(request)).has("user", "app")
			_, err := io.WriteString(early, request)
			require.NoError(t, err)
			s.readReply(early).has("user", "app")
			open := 0
			for _, c := range strangers {
				require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Millisecond)))
				if _, err := c.Read(make([]byte, 1)); err != io.EOF {
					open++
				}
			}
			require.Equal(t, 3, open)
		})
	}
}

func TestOneUserCannotHoldEveryConnection(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = serve(t, s.broker, func(o *httpapi.Options) { o.Guard, o.Connections = s.guard, 13 })
		me := func(user string) string {
			return "GET /v1/me HTTP/1.1\r\nHost: localhost\r\nAuthorization: " + s.as(user, password).header[1] + "\r\n\r\n"
		}
		var held []net.Conn
		for _, user := range slices.Concat(slices.Repeat([]string{"root"}, 3), slices.Repeat([]string{"app"}, 9)) {
			held = append(held, s.raw(me(user)))
			s.readReply(held[len(held)-1]).has("user", user)
		}
		refusal := s.readReply(s.raw(me("app"))).problem(429, "QUOTA", "connections").has("setting", "limits.connections")
		require.True(t, refusal.Close)
		synctest.Wait()
		viewer := s.raw(me("viewer"))
		s.readReply(viewer).has("user", "viewer")
		_, err := io.WriteString(viewer, me("app")) // as a proxy does that keeps its connections
		require.NoError(t, err)
		s.readReply(viewer).problem(429, "QUOTA", "connections")

		require.NoError(t, held[3].Close())
		synctest.Wait()
		s.readReply(s.raw(me("app"))).has("user", "app")
	})
}

func TestHTTPAndTCPConnectionsAreCountedApart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Connections = 1 }})
		a := serve(t, b, func(o *httpapi.Options) { o.Connections = 1 })
		a.ok("POST /v1/topics/t/messages", "x")
		_, err := b.Client().Stats(context.Background())
		require.NoError(t, err)
		a.ok("GET /v1/topics").has("total", "1")

		surplus := a.raw("")
		synctest.Wait()
		require.NoError(t, surplus.SetReadDeadline(time.Now().Add(time.Millisecond)))
		_, err = surplus.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestAClientThatFillsTheBudgetLeavesOthersAnAllowance(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.api = serve(t, s.broker, func(o *httpapi.Options) { o.Guard, o.InflightBytes = s.guard, 300<<10 })
		hog, other, body := s.token("root"), s.token("root"), strings.Repeat("x", 100<<10)
		s.raw("POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 500000\r\nAuthorization: " + hog.header[1] + "\r\n\r\n" + body + body)
		testenv.Sleep(time.Second)
		hog.do("POST /v1/topics/t/messages", "x").problem(429, "THROTTLED", "in memory")
		for range 4 {
			other.ok("POST /v1/topics/t/messages", body[:50<<10])
		}
		other.do("POST /v1/topics/t/messages", body, body).problem(429, "THROTTLED", "in memory")
		for range 40 {
			s.ok("POST /v1/login", `{"user":"viewer",`+strings.Repeat(" ", 8000)+`"password":"`+password+`"}`)
		}
	})
}

func TestMalformedSecretsAreWrongOnes(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		long := strings.Repeat("x", 20_000)
		for _, a := range []*api{s.as("", ""), s.as("", "x"), s.as("app", ""), s.as("app", "\xff\x00"), s.as("a,=\x00\xff", "x"), s.as(long, "x"), s.as("app", long),
			s.with("Authorization", "Bearer "+long)} {
			r := a.do("GET /v1/me")
			assert.Equal(t, 401, r.StatusCode, "%.40s: %.300s", a.header[1], r.body)
		}
	})
}
