package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestATraceLeadsFromAJobToItsEventsAndBack(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		run := func(line string) string { return must(t, b, "", strings.Fields(line)...) }
		run("topics create audit")
		run("produce sales placed -H type=placed -H x-emitted-by=earlier/0@9")
		for _, queue := range []string{"shipping", "billing"} {
			q, err := b.Client().Queue("sales", queue, client.Match("type=placed"))
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
				defer stop()
				return d.Emit(ctx, client.Message{}, d.Forward("audit"))
			}))
		}
		testenv.Sleep(time.Second)
		job := run("trace sales/0@0")
		require.Regexp(t, `shipping.*emitted 2 events to .*: (sales/0@1 audit/0@0|audit/0@0 sales/0@1),`, job)
		require.Regexp(t, `billing.*emitted 2 events to .*: (sales/0@2 audit/0@1|audit/0@1 sales/0@2),`, job)
		require.Contains(t, run("trace audit/0@1"), "emitted by sales/0@0, in queue billing")
		require.Contains(t, run("trace sales/0@1 -o json"), `"parent":"sales/0@0"`)
	})
}

func TestAnEventAtItsTopicsSizeLimitGoesWithoutItsEmitter(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "audit", "max_message_bytes=2000")
		must(t, b, "", "produce", "sales", "placed")
		q, err := b.Client().Queue("sales", "billing")
		require.NoError(t, err)
		copied := []client.Header{{Name: "x-emitted-by", Value: []byte("earlier/0@9 q")}}
		ctx, stop := context.WithCancel(t.Context())
		require.NoError(t, q.Work(ctx, 1, func(ctx context.Context, d *client.Delivery) error {
			defer stop()
			return d.Emit(ctx, client.Message{Topic: "audit", Value: make([]byte, 1900)},
				client.Message{Topic: "audit", Value: make([]byte, 2000)}, client.Message{Topic: "audit", Value: make([]byte, 1971), Headers: copied})
		}))
		testenv.Sleep(time.Second)
		require.Contains(t, must(t, b, "", "trace", "audit/0@0"), "emitted by sales/0@0")
		require.NotContains(t, must(t, b, "", "trace", "audit/0@1"), "emitted by")
		require.NotContains(t, must(t, b, "", "trace", "audit/0@2"), "emitted by")
	})
}

func TestAQueueWithoutAFilterIsNamedAsVoidingRequireMatch(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, step := range []struct {
			command string
			warns   bool
		}{
			{"queues create t all", false},
			{"topics set t require_match=yes", true},
			{"queues set t all --match type=a", false},
			{"topics set t require_match=yes", false},
			{"queues set t all --complete", true},
			{"queues create t other", true},
		} {
			got := talk(b, "", strings.Fields(step.command)...)
			require.Zero(t, got.code, got.stderr)
			require.Equal(t, step.warns, strings.Contains(got.stderr, "require_match of topic t refuses no message"), step.command)
		}
	})
}

func TestUnreadableLinesAreRefusedWithTheirCause(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "a,1;2\nb;c,2\n", "produce", "t", "--split-key", ",")
		for input, want := range map[string]string{
			"a;1\nb;2\n":               `"a;1" lacks the separator ","`,
			"a,1\rb,2\r":               "CR but no LF",
			"\xff\xfea\x00,\x00\n\x00": "UTF-16 byte order mark",
			"\xfe\xff\x00a\x00,\x00\n": "UTF-16 byte order mark",
		} {
			for _, flags := range []string{"", " --atomic"} {
				got := talk(b, input, strings.Fields("produce t -q --split-key ,"+flags)...)
				require.NotZero(t, got.code)
				require.Contains(t, got.stderr, want)
				require.Contains(t, got.stderr, "line 1")
			}
		}
		require.Equal(t, "a b;c ", must(t, b, "", "consume", "t", "-f", "%k "))
	})
}
