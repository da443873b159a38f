//go:build !skiplong

package sqs_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/compat"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// The queue is that of since030 in test/compat/testdata/make-data.sh.
func TestQueueOfTheReleaseOpensWhole(t *testing.T) {
	system.DependOnSources()
	batchSizes := map[string]int{} // by archive: how many messages of one group a receive returns, of two
	for _, r := range compat.Releases {
		size := 1 // the workers of such a queue may rely on that
		if r.Since("0.9.0") {
			size = 2
		}
		if r.Since("0.3.0") {
			batchSizes[r.Version+"/clean"] = size
			batchSizes[r.Version+"/killed"] = size
		}
	}
	for name, batchSize := range batchSizes {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				dir := t.TempDir()
				require.NoError(t, compat.Unpack("../../../test/compat/testdata/"+name+".tar.gz", dir))
				read := func(file string) string {
					return strings.TrimSpace(string(must(os.ReadFile(filepath.Join(dir, file)))))
				}
				testenv.Sleep(time.Until(must(time.Parse(time.RFC3339Nano, read("stopped")))) + time.Second)
				b := testenv.Start(t, brokertest.Options{Dir: filepath.Join(dir, "data")})
				e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)

				q := must(e.GetQueueUrl(t.Context(), &sdk.GetQueueUrlInput{QueueName: new("tasks.fifo")})).QueueUrl
				require.Subset(t, e.attributes(q), map[string]string{"FifoQueue": "true", "VisibilityTimeout": "3600", "MaximumMessageSize": "2048"})
				tags := must(e.ListQueueTags(t.Context(), &sdk.ListQueueTagsInput{QueueUrl: q})).Tags
				require.Equal(t, map[string]string{"round-1": "tagged", "round-2": "tagged"}, tags)
				require.Empty(t, e.receive(q, 20), "each group has a message in flight")
				for _, round := range []string{"1", "2"} {
					must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("repeat"),
						MessageGroupId: new("g" + round), MessageDeduplicationId: new("held-" + round)}))
					require.Empty(t, e.delete(q, types.Message{ReceiptHandle: new(read("receipt-" + round))}))
					m := e.one(q)
					require.Equal(t, "next-"+round, *m.Body)
					require.Equal(t, types.MessageAttributeValue{DataType: new("Number"), StringValue: &round}, m.MessageAttributes["round"])
					require.Empty(t, e.delete(q, m))
				}
				require.Empty(t, e.receive(q, 20), "the deduplication IDs are remembered")

				e.sendInGroup(q, "g1", "a")
				e.sendInGroup(q, "g1", "b")
				got := e.receive(q, 20)
				require.Len(t, got, batchSize)
				require.Equal(t, "a", *got[0].Body)
			})
		})
	}
}
