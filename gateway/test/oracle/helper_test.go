package oracle

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const (
	repository = "../../../"
	thirtyDays = "2592000000" // in milliseconds
)

// endpoint is the way to Kafka or to a gateway.
type endpoint struct {
	addr  string
	login []kgo.Opt
}

// client sends each record to the partition that it names.
func (e endpoint) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	defaults := []kgo.Opt{kgo.SeedBrokers(e.addr), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableClientMetrics(),
		kgo.MetadataMinAge(100 * time.Millisecond), kgo.FetchMaxWait(500 * time.Millisecond),
		kgo.UnknownTopicRetries(-1)} // Kafka confirms a new topic before its broker knows it
	c, err := kgo.NewClient(slices.Concat(defaults, e.login, options)...)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// patient returns a context that ends before go test would give up, so that the logs are printed.
func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), system.Patience)
	t.Cleanup(cancel)
	return ctx
}

// consume passes records to done until it returns true.
func consume(t *testing.T, c *kgo.Client, done func(*kgo.Record) bool) {
	t.Helper()
	ctx := patient(t)
	for {
		fetches := c.PollRecords(ctx, 1)
		require.NoError(t, fetches.Err())
		if slices.ContainsFunc(fetches.Records(), done) {
			return
		}
	}
}

// configMap converts pairs of the form name=value.
func configMap(pairs ...string) map[string]*string {
	configs := map[string]*string{}
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		configs[name] = &value
	}
	return configs
}

// content is what a record must keep on its way. It tells null from empty.
func content(r *kgo.Record) string {
	return fmt.Sprintf("%#v %#v %#v %d", r.Key, r.Value, append([]kgo.RecordHeader{}, r.Headers...), r.Timestamp.UnixMilli())
}

func readFile(t *testing.T, name string) string {
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}
