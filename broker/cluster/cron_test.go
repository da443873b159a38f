package cluster_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// cronKey returns a key that is routed to one of two partitions.
func cronKey(partition uint32) []byte {
	for i := 0; ; i++ {
		if key := fmt.Append(nil, i); protocol.KeyHashMurmur2.Partition(key, 2) == partition {
			return key
		}
	}
}

// TestEachOccurrenceIsPublishedOnceOverFailovers stores schedules on one node, has another lead the partition of a
// key, and manages them through the third.
func TestEachOccurrenceIsPublishedOnceOverFailovers(t *testing.T) {
	for name, fault := range map[string]func(c *clustertest.Cluster){
		"the schedules' leader loses power": func(c *clustertest.Cluster) { c.Nodes[0].PowerCut(rand.New(rand.NewPCG(1, 2))) },
		"the schedules' leader is isolated": func(c *clustertest.Cluster) { c.Nodes[0].Isolate() },
		"the key's leader is killed":        func(c *clustertest.Cluster) { c.Nodes[1].Kill() },
		"replies are lost":                  func(c *clustertest.Cluster) { c.Cut(c.Nodes[1], c.Nodes[0]) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				cl, ctx := c.Nodes[2].Client(), t.Context()
				create(t, cl, "jobs", 2)
				c.Settle()
				c.Transfer("jobs", 0, c.Nodes[0])
				c.Transfer("jobs", 1, c.Nodes[1])
				var next [2]time.Time
				for n := range next {
					result, err := cl.PutCron(ctx, client.Cron{Topic: "jobs", Name: fmt.Sprint(n), Every: time.Second, Key: cronKey(uint32(n))})
					require.NoError(t, err)
					next[n] = result.Next[0]
				}
				testenv.Sleep(2 * time.Second)
				fault(c)
				testenv.Sleep(8 * time.Second)
				c.Heal()
				for _, n := range c.Nodes {
					if !n.Running() {
						n.Start()
					}
				}
				c.Settle()
				until := time.Now()
				for n := range next {
					c.Await("the schedule to catch up", func() bool {
						info, err := cl.DescribeCron(ctx, "jobs", fmt.Sprint(n), 0)
						return err == nil && info.Last.After(until) && info.Pending.IsZero()
					})
				}
				ctx, cancel := context.WithTimeout(ctx, time.Minute)
				defer cancel()
				for r, err := range cl.Read(ctx, "jobs", client.From(protocol.Start), client.Until(protocol.End)) {
					require.NoError(t, err)
					when, _ := r.Headers.Get(client.HeaderCronTime)
					require.Equal(t, next[r.Partition].Format(time.RFC3339), string(when), "partition %d", r.Partition)
					next[r.Partition] = next[r.Partition].Add(time.Second)
				}
				require.True(t, next[0].After(until) && next[1].After(until))
			})
		})
	}
}

func TestTheMessageOfAScheduleNeedsTheRightToRead(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		admin, ctx := c.Client(asRoot), t.Context()
		create(t, admin, "jobs", 1)
		_, err := admin.PutCron(ctx, client.Cron{Topic: "jobs", Name: "s", Expression: "@daily", Key: []byte("k"), Value: []byte("secret")})
		require.NoError(t, err)
		login := tokenUser(t, admin, "writer")
		require.NoError(t, admin.PutRule(ctx, access.Rule{Name: "writer", Resource: access.ResourceTopic, Pattern: "jobs",
			Rights: access.RightsOf(protocol.RightWrite, protocol.RightDescribe)}))
		c.Settle()
		writer := c.Others(c.Leader("jobs", 0))[0].Client(login)

		paused, err := writer.PauseCron(ctx, "jobs", "s")
		require.NoError(t, err)
		described, err := writer.DescribeCron(ctx, "jobs", "s", 0)
		require.NoError(t, err)
		want := client.CronInfo{Cron: client.Cron{Topic: "jobs", Name: "s", Expression: "@daily", Zone: "UTC"}, MessageHidden: true, Owner: "root", Paused: true}
		require.Equal(t, []client.CronInfo{want, want}, []client.CronInfo{paused, described})
		described, err = admin.DescribeCron(ctx, "jobs", "s", 0)
		require.NoError(t, err)
		require.Equal(t, "secret", string(described.Value))
		require.NoError(t, writer.DeleteCron(ctx, "jobs", "s"))
	}, clustertest.WithAuth(t))
}
