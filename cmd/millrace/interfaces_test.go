package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// serveHTTP starts the HTTP API of a broker. The function that it returns sends a request, and returns the status and body.
func serveHTTP(t *testing.T, b *brokertest.Broker) func(method, path string) (int, []byte) {
	l, err := memnet.Listen("127.0.0.1:0")
	require.NoError(t, err)
	server := httpapi.Start(l, httpapi.Options{Serve: b.Server.Serve})
	web := &http.Client{Transport: &http.Transport{DialContext: memnet.Dial}}
	t.Cleanup(func() {
		web.CloseIdleConnections()
		require.NoError(t, server.Shutdown(context.Background()))
	})
	return func(method, path string) (int, []byte) {
		request, err := http.NewRequestWithContext(t.Context(), method, "http://"+server.Addr()+path, nil)
		require.NoError(t, err)
		response, err := web.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, body
	}
}

// finding is a match of a search or an event of a trace, with the names of the command line.
type finding struct {
	Message, Kind, At, State, Subscription, Copy string

	Letter      string `json:"dead_letter"`
	ContinuedBy string `json:"continued_by"`
}

// httpFindings is the response to a search or a trace.
type httpFindings struct {
	Matches, Events []struct {
		Topic, Event, At, Queue string

		Partition   uint32
		Offset      *uint64
		Ticket      uint64
		Queues      []struct{ Queue, State string }
		Letter      struct{ Address, Copy string }
		ContinuedBy string `json:"continued_by"`
	}
	StoppedAt string `json:"stopped_at"`
}

// list converts the findings. Events do not name their topic.
func (r *httpFindings) list(traced string) (list []finding) {
	for _, it := range append(r.Matches, r.Events...) {
		f := finding{Kind: it.Event, At: it.At, Subscription: it.Queue, Letter: it.Letter.Address, Copy: it.Letter.Copy, ContinuedBy: it.ContinuedBy}
		var states []string
		if it.Offset != nil {
			f.Message = fmt.Sprintf("%s/%d@%d", cmp.Or(it.Topic, traced), it.Partition, *it.Offset)
		} else {
			f.Message = fmt.Sprintf("%s/%d#%d", cmp.Or(it.Topic, traced), it.Partition, it.Ticket)
		}
		if it.Offset == nil && it.Event == "" {
			states = append(states, "delayed")
		}
		for _, q := range it.Queues {
			states = append(states, q.State+" in "+q.Queue)
		}
		f.State = strings.Join(states, ", ")
		list = append(list, f)
	}
	return list
}

func TestBothInterfacesFindTheSameMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const topic = "tasks.mail"
		b := testenv.Start(t)
		send := serveHTTP(t, b)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("topics create tasks.mail -p 3")
		run("queues create tasks.mail workers")
		run("produce tasks.mail ok -k ann --partition 1 -H kind:welcome --id first")
		run("produce tasks.mail bad -k ann --partition 2 -H kind:welcome")
		run("produce tasks.mail chain --partition 1")
		run("produce orders paid -k ann")
		handlers{
			"bad": func(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "no such user") },
			"chain": func(ctx context.Context, d *client.Delivery) error {
				return d.Then(ctx, client.Message{Value: []byte("ok")})
			},
		}.start(t, b, topic, "workers")
		testenv.Sleep(2 * time.Minute)
		run("produce tasks.mail later -k ann --partition 2 --delay 1h --id late")
		waiting := parsed(t, run("delay ls tasks.mail -o json"))["ticket"].(string)
		_, ticket, _ := strings.Cut(waiting, "#")
		info, err := b.Client().DescribeTopic(t.Context(), topic)
		require.NoError(t, err)
		handle, result, lateResult := fmt.Sprintf("mail:%d:2:0", info.ID), "mail:1:0:first", "mail:2:t"+ticket+":late"

		producer, err := b.Client().NewTransactionalProducer(t.Context(), "billing")
		require.NoError(t, err)
		open, err := producer.Begin(t.Context())
		require.NoError(t, err)
		_, err = open.Send(t.Context(), client.Message{Topic: "orders", Key: []byte("hidden")})
		require.NoError(t, err)
		testenv.Sleep(time.Second)

		const search, trace = "/v1/search?key=", "/v1/topics/tasks.mail/trace?"
		for _, c := range []struct {
			line, path string
			messages   string // that both find
			stoppedAt  string
		}{
			{"search ann", search + "ann", "orders/0@0 tasks.mail/1@0 tasks.mail/2@0 " + waiting + " tasks.mail.dlq/2@0", ""},
			{"search ann --depth 1", search + "ann&depth=1", "orders/0@0 tasks.mail/2@0 " + waiting + " tasks.mail.dlq/2@0", ""},
			{"search nobody", search + "nobody", "", ""},
			{"search " + handle, search + handle, "tasks.mail/2@0", ""},
			{"search " + result, search + result, "tasks.mail/1@0", ""},
			{"search " + lateResult, search + lateResult, waiting, ""},
			{"search mail:1:0:other", search + "mail:1:0:other", "", ""},
			{"trace tasks.mail --key ann", trace + "key=ann", "tasks.mail/1@0 tasks.mail/2@0 " + waiting, ""},
			{"trace tasks.mail --key ann --partition 1", trace + "key=ann&partition=1", "tasks.mail/1@0", ""},
			{"trace tasks.mail --key ann --last 1m", trace + "key=ann&from=-1m", waiting, ""},
			{"trace tasks.mail --header kind=welcome", trace + "header=kind:welcome", "tasks.mail/1@0 tasks.mail/2@0", ""},
			{"trace tasks.mail --id first", trace + "id=first", "tasks.mail/1@0", ""},
			{"trace tasks.mail --id " + handle, trace + "id=" + handle, "tasks.mail/2@0", ""},
			{"trace tasks.mail/1@1", trace + "partition=1&offset=1", "tasks.mail/1@1", ""}, // it has continued
			{"trace " + waiting, trace + "partition=2&ticket=" + ticket, waiting, ""},
			{"trace tasks.mail/2@0", trace + "partition=2&offset=0", "tasks.mail/2@0", ""}, // it has a dead letter
			{"trace tasks.mail --key nobody", trace + "key=nobody", "", ""},
			{"trace orders --key ann", "/v1/topics/orders/trace?key=ann", "orders/0@0", "orders/0@1"},
			{"trace orders --key hidden", "/v1/topics/orders/trace?key=hidden", "", "orders/0@1"},
		} {
			got := talk(b, "", strings.Fields(c.line+" -o json")...)
			var printed []finding
			var messages []string
			for line := range strings.Lines(got.stdout) {
				var f finding
				require.NoError(t, json.Unmarshal([]byte(line), &f))
				printed, messages = append(printed, f), append(messages, f.Message)
			}
			assert.Equal(t, c.messages, strings.Join(slices.Compact(messages), " "), "%s: %s", c.line, got.stderr)
			assert.Equal(t, c.messages == "", got.code == cli.ExitNotFound, c.line)
			assert.Contains(t, got.stderr, c.stoppedAt, c.line)

			status, body := send("GET", c.path)
			require.Equal(t, http.StatusOK, status, "%s: %s", c.path, body)
			var response httpFindings
			require.NoError(t, json.Unmarshal(body, &response))
			traced, _, _ := strings.Cut(strings.Fields(c.line)[1], "/") // a search names its own topics
			assert.Equal(t, printed, response.list(traced), c.path)
			assert.Equal(t, c.stoppedAt, response.StoppedAt, c.path)
		}

		_, body := send("GET", trace+"partition=2&offset=0&limit=1")
		assert.Contains(t, string(body), `"state":"dead"`, "a truncated trace has the current status too")
	})
}

func TestBothInterfacesDeleteAGroupWhoseMembersHaveJustLeft(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		send := serveHTTP(t, b)
		must(t, b, "", "produce", "orders", "paid")
		for _, group := range []string{"first", "second"} {
			must(t, b, "", "groups", "seek", group, "orders", "--to", "end", "--yes")
		}
		b.Fail("GROUP_DELETE", 1, protocol.Exists)
		must(t, b, "", "groups", "rm", "first", "--yes")
		b.Fail("GROUP_DELETE", 1, protocol.Exists)
		_, body := send("GET", "/v1/binding?operation=deleteGroup&name=second")
		var bound struct{ Binding string }
		require.NoError(t, json.Unmarshal(body, &bound))
		status, body := send("DELETE", "/v1/groups/second?binding="+bound.Binding)
		require.Equal(t, http.StatusConflict, status, "a retry would need a newer binding: %s", body)

		b.Fail("GROUP_DELETE", 1, protocol.Exists)
		status, body = send("DELETE", "/v1/groups/second")
		require.Equal(t, http.StatusNoContent, status, "%s", body)
		require.Empty(t, must(t, b, "", "groups", "ls", "-o", "json"))
	})
}

func TestBothInterfacesTraceAHeaderInEitherForm(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		send := serveHTTP(t, b)
		long := "long=" + strings.Repeat("x", 300)
		for _, header := range [][2]string{{"url", "http://x/y=1"}, {"spaced", "v"}, {"a", "b=c"}, {"a=b", "c"}, {"kind", "welcome"}, {"long", long[5:] + ":y"}} {
			must(t, b, `{"value":"m","headers":{"`+header[0]+`":"`+header[1]+`"}}`, "produce", "z", "--partition", "0", "--input", "json")
		}
		must(t, b, "", "produce", "z", "m", "--partition", "0", "-H", "a:b:c")
		for _, c := range []struct{ header, byCommand, byHTTP string }{
			{"url:http://x/y=1", "z/0@0", "z/0@0"},
			{"url=http://x/y=1", "z/0@0", "z/0@0"},
			{"spaced: v", "z/0@1", "z/0@1"},
			{"a:b=c", "z/0@2", "z/0@2"},
			{"a=b:c", "z/0@6", "z/0@3"}, // each prefers the only form of its earlier releases
			{"kind:welcome", "z/0@4", "z/0@4"},
			{"kind=welcome", "z/0@4", "z/0@4"},
			{long + ":y", "z/0@5", "z/0@5"}, // too long for a name
		} {
			got := talk(b, "", "trace", "z", "--header", c.header, "-o", "json")
			assert.Contains(t, got.stdout, `"`+c.byCommand+`"`, "%s: %s", c.header, got.stderr)

			_, body := send("GET", "/v1/topics/z/trace?header="+url.QueryEscape(c.header))
			var response httpFindings
			require.NoError(t, json.Unmarshal(body, &response))
			if found := response.list("z"); assert.NotEmpty(t, found, "%s: %s", c.header, body) {
				assert.Equal(t, c.byHTTP, found[0].Message, c.header)
			}
		}
	})
}

func TestASettingIsAlsoNamedAsItsFlag(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "z", "retention_bytes=1EiB")
		must(t, b, "", "queues", "create", "z", "q", "--latest")
		must(t, b, "", "queues", "set", "z", "q", "quiet_period=7s")
		_, body := serveHTTP(t, b)("GET", "/v1/topics/z/queues/q")
		require.Contains(t, string(body), `"quiet":"7s"`)
	})
}
