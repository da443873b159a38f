package httpapi_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// api is a broker with its HTTP API, in virtual time.
type api struct {
	t      *testing.T
	broker *brokertest.Broker
	server *httpapi.Server
	http   *http.Client
	header []string // sent with every request, as name and value in turn
}

func run(t *testing.T, test func(t *testing.T, a *api), options ...func(*httpapi.Options)) {
	t.Helper()
	testenv.Run(t, func(t *testing.T) { test(t, serve(t, testenv.Start(t), options...)) })
}

func serve(t *testing.T, b *brokertest.Broker, options ...func(*httpapi.Options)) *api {
	o := httpapi.Options{Serve: b.Server.Serve, Clients: b.Broker.Clients()}
	for _, change := range options {
		change(&o)
	}
	a := serveWith(t, o)
	a.broker = b
	return a
}

func serveWith(t *testing.T, o httpapi.Options) *api {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	a := &api{t: t, server: httpapi.Start(l, o), http: &http.Client{Transport: &http.Transport{DialContext: memnet.Dial}}}
	t.Cleanup(func() {
		a.http.CloseIdleConnections()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		require.NoError(t, a.server.Shutdown(ctx))
	})
	return a
}

// with returns a view of the API that sends more headers.
func (a *api) with(header ...string) *api {
	view := *a
	view.header = append(append([]string{}, a.header...), header...)
	return &view
}

func (a *api) lines() *api { return a.with("Content-Type", "application/x-ndjson") }

type reply struct {
	t *testing.T
	*http.Response
	body string
}

// request builds a request from "METHOD /path".
func (a *api) request(ctx context.Context, line, body string) *http.Request {
	method, path, _ := strings.Cut(line, " ")
	r, err := http.NewRequestWithContext(ctx, method, "http://"+a.server.Addr()+path, strings.NewReader(body))
	require.NoError(a.t, err)
	for i := 0; i < len(a.header); i += 2 {
		r.Header.Set(a.header[i], a.header[i+1])
		if a.header[i] == "Host" {
			r.Host = a.header[i+1]
		}
	}
	return r
}

func (a *api) send(r *http.Request) reply {
	a.t.Helper()
	response, err := a.http.Do(r)
	require.NoError(a.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(a.t, err)
	return reply{a.t, response, string(body)}
}

func (a *api) do(line string, body ...string) reply {
	a.t.Helper()
	return a.send(a.request(context.Background(), line, strings.Join(body, "\n")))
}

// ok requires a success.
func (a *api) ok(line string, body ...string) reply {
	a.t.Helper()
	r := a.do(line, body...)
	require.Contains(a.t, []int{200, 201, 204}, r.StatusCode, "%s: %s", line, r.body)
	return r
}

// start sends a request that is expected to wait, and returns once it does.
func (a *api) start(line string) <-chan reply {
	a.t.Helper()
	answer := make(chan reply, 1)
	go func() { answer <- a.do(line) }()
	synctest.Wait()
	require.Empty(a.t, answer, "%s did not wait", line)
	return answer
}

// problem requires a problem with a status and code whose detail contains a text.
func (r reply) problem(status int, code, detail string) reply {
	r.t.Helper()
	require.Equal(r.t, status, r.StatusCode, r.body)
	require.Equal(r.t, "application/problem+json", r.Header.Get("Content-Type"))
	require.Equal(r.t, code+" "+strconv.Itoa(status), r.get("code")+" "+r.get("status"), r.body)
	require.Contains(r.t, r.get("detail"), detail)
	return r
}

// get returns the values at a path such as "messages.*.offset", separated by spaces. JSON Lines count as an array.
func (r reply) get(path string) string {
	r.t.Helper()
	text := r.body
	if r.Header.Get("Content-Type") == "application/x-ndjson" {
		text = "[" + strings.ReplaceAll(strings.TrimSpace(text), "\n", ",") + "]"
	}
	in := json.NewDecoder(strings.NewReader(text))
	in.UseNumber()
	values := make([]any, 1)
	require.NoError(r.t, in.Decode(&values[0]), r.body)
	for step := range strings.SplitSeq(path, ".") {
		var next []any
		for _, v := range values {
			switch v := v.(type) {
			case map[string]any:
				if field, ok := v[step]; ok {
					next = append(next, field)
				}
			case []any:
				if i, err := strconv.Atoi(step); err != nil {
					next = append(next, v...)
				} else if i < len(v) {
					next = append(next, v[i])
				}
			}
		}
		values = next
	}
	return strings.TrimSuffix(fmt.Sprintln(values...), "\n")
}

func (r reply) has(path, want string) reply {
	r.t.Helper()
	require.Equal(r.t, want, r.get(path), "%s of %.2000s", path, r.body)
	return r
}

// receipts is the body that settles every message of a receive, with more fields.
func (r reply) receipts(more ...string) string {
	list, err := json.Marshal(strings.Fields(r.get("messages.*.receipt")))
	require.NoError(r.t, err)
	return "{" + strings.Join(append(more, `"receipts":`+string(list)), ",") + "}"
}

func (a *api) topic(name string, partitions int, settings ...string) {
	a.t.Helper()
	a.ok("POST /v1/topics", fmt.Sprintf(`{"name":%q,"settings":{%s}}`, name, strings.Join(append(settings, fmt.Sprintf(`"partitions":%d`, partitions)), ",")))
}

// fill publishes the values 0 to n-1, each with itself as the key.
func (a *api) fill(topic string, n int) reply {
	a.t.Helper()
	lines := make([]string, n)
	for i := range lines {
		lines[i] = fmt.Sprintf(`{"key":"%d","value":"%d"}`, i, i)
	}
	return a.lines().ok("POST /v1/topics/"+topic+"/messages", lines...)
}

func numbers(n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = strconv.Itoa(i)
	}
	return list
}

func (a *api) stat(name string) uint64 {
	synctest.Wait()
	for _, s := range a.broker.Server.Stats() {
		if s.Name == name {
			return s.Value
		}
	}
	a.t.Fatal("no statistic " + name)
	return 0
}

// raw opens a connection and sends text on it.
func (a *api) raw(text string) net.Conn {
	c, err := memnet.Dial(context.Background(), "tcp", a.server.Addr())
	require.NoError(a.t, err)
	a.t.Cleanup(func() { c.Close() })
	_, err = io.WriteString(c, text)
	require.NoError(a.t, err)
	return c
}

func (a *api) readReply(c net.Conn) reply {
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	require.NoError(a.t, err)
	body, err := io.ReadAll(response.Body)
	require.NoError(a.t, err)
	return reply{a.t, response, string(body)}
}
