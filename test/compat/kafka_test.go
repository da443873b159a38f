package compat

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// requireKafkaData checks what store_kafka in make-data.sh stored. Each group is to have that number of members.
func requireKafkaData(t *testing.T, c *client.Client, members int) {
	info, err := c.DescribeTopic(t.Context(), "prices")
	require.NoError(t, err)
	require.Subset(t, info.Settings, protocol.TopicSettings{{ID: protocol.SettingMinCompactionLag, Value: 60_000}, {ID: protocol.SettingMaxCompactionLag, Value: 120_000}})
	var topic settingrules.TopicLabelReply
	require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpTopicLabels, "prices", nil, &topic))
	require.Equal(t, settingrules.Labels{"kafka.max.compaction.lag.ms": "120000", "kafka.min.compaction.lag.ms": "60000"}, topic.Labels)

	for _, name := range []string{"events", "copy"} {
		info, err := c.DescribeTopic(t.Context(), name)
		require.NoError(t, err)
		require.Equal(t, []uint64{2, 4}, []uint64{info.Partitions[0].Start, info.Partitions[0].End}, name)
	}

	for n := range uint32(2) {
		name := fmt.Sprint("g", n)
		group, err := c.DescribeGroup(t.Context(), name)
		require.NoError(t, err)
		require.Len(t, group.Members, members)
		if members > 0 { // the roster has the group's topics
			require.ErrorIs(t, c.CommitGroup(t.Context(), name, "prices", map[uint32]uint64{n: 0}), protocol.Fenced)
			require.NoError(t, c.CommitGroup(t.Context(), name, "events", map[uint32]uint64{0: 3}))
		}

		request := fmt.Appendf(nil, `{"verb":"offsets","offsets":[{"topic":"prices","partition":%d}]}`, n)
		var part txn.Part
		require.NoError(t, raw.Of(c).Ask(t.Context(), protocol.OpGroupCall, name, &txn.Part{Total: uint32(len(request)), Data: request}, &part))
		var reply kafkawire.GroupReply
		require.NoError(t, json.Unmarshal(part.Data, &reply))
		require.Equal(t, []kafkawire.Offset{{Offset: 1, Metadata: fmt.Append(nil, "round ", n)}}, reply.Offsets)
	}
}

func TestKafkaDataOpensWhole(t *testing.T) {
	eachArchiveWithRelease(t, "0.4.0", "kafka", func(t *testing.T, r Release, dir string) {
		data, member := filepath.Join(dir, "data"), filepath.Join(dir, "member")
		requireSound(t, data, standaloneFormat(r, 4))
		requireKafkaData(t, testenv.Start(t, brokertest.Options{Dir: data}).Client(), 1)

		requireSound(t, member, memberFormat(r, 2))
		c := clustertest.New(t, clustertest.Options{})
		c.NewNodeWith(member).Start()
		c.Settle()
		requireKafkaData(t, c.Client(), 1)
	})
}

func TestBackupsWithKafkaDataRestoreAllButTheMembers(t *testing.T) {
	for _, archive := range []string{"data.tar", "member.tar"} {
		eachArchive(t, "0.4.0", "kafka", func(t *testing.T, dir string) {
			data := restore(t, filepath.Join(dir, archive))
			requireKafkaData(t, testenv.Start(t, brokertest.Options{Dir: data}).Client(), 0)
		})
	}
}
