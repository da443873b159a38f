package replay

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestReplayStopsAtAnInvalidMessageAndResumesInOrder(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", partitions(2))
		made(t, cl, "u", partitions(1))
		var list []client.Message
		for i, value := range [][]byte{[]byte("1"), nil, []byte("-1"), []byte("2"), []byte("3")} {
			list = append(list, client.Message{Topic: "t", Key: []byte("k"), Value: value, Partition: client.Partition(uint32(i / 4))})
		}
		send(t, cl, list...)
		set := func(mode client.SchemaMode) {
			_, _, err := cl.SetSchema(t.Context(), "u", []byte(`{"minimum":0}`), mode)
			require.NoError(t, err)
		}
		values := func() (list []string) {
			for _, r := range records(t, cl, "u") {
				list = append(list, string(r.Value))
			}
			return list
		}
		set(client.SchemaEnforce)

		dry := must(t, b, "t", "--into", "u", "--dry-run", "--skip-invalid")
		require.EqualValues(t, 4, dry.Records)
		require.Equal(t, 1, dry.Invalid)
		for _, flags := range [][]string{{"--dry-run"}, nil} {
			got := talk(t.Context(), b, append([]string{"t", "--into", "u"}, flags...)...)
			require.Equal(t, cli.ExitRuntime, got.code, got.stderr)
			require.Contains(t, got.stdout, " 2 records")
			require.Contains(t, got.stderr, "t/0@2 was refused")
		}
		require.Equal(t, []string{"1", ""}, values())

		set(client.SchemaWarn)
		must(t, b, "t", "--into", "u", "--partition", "0")
		require.Equal(t, []string{"1", "", "-1", "2"}, values())
	})
}

func TestSkipInvalidSkipsWhatNoQueueWants(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cl := open(t, b)
		made(t, cl, "t", partitions(1))
		for _, kind := range []string{"sale", "unknown", "sale"} {
			send(t, cl, client.Message{Topic: "t", Value: []byte(kind), Headers: []client.Header{{Name: "type", Value: []byte(kind)}}})
		}
		_, err := cl.EnsureTopic(t.Context(), "u", client.TopicRequireMatch(true))
		require.NoError(t, err)
		_, err = cl.CreateSubscription(t.Context(), "u", protocol.SubscriptionSpec{Name: "sales", Match: "type=sale"}, false)
		require.NoError(t, err)

		got := talk(t.Context(), b, "t", "--into", "u")
		require.Equal(t, cli.ExitRuntime, got.code, got.stderr)
		require.Contains(t, got.stderr, "t/0@1 was refused")
		require.Contains(t, got.stderr, "--skip-invalid")

		require.Equal(t, 1, must(t, b, "t", "--into", "u", "--skip-invalid").Invalid)
		require.Len(t, records(t, cl, "u"), 2)
	})
}
