package cluster_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// The client knows only a node at one end of the link, and the other end leads the metadata and the dead letters.
func TestOneCutLinkStopsNothing(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, b := c.Nodes[0], c.Nodes[1]
		cl := b.Client(client.Routing(false))
		create(t, cl, "t", 3)
		create(t, cl, "letters", 1)
		create(t, cl, "results", 1)
		c.Settle()
		for i, n := range c.Nodes {
			c.Transfer("t", uint32(i), n)
		}
		for _, topic := range []string{"", "letters", "results"} {
			c.Transfer(topic, 0, a)
		}

		var consumers sync.WaitGroup
		defer consumers.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var seen sync.Map
		join := func(name string) {
			g, err := cl.JoinGroup(name, []string{"t"})
			require.NoError(t, err)
			consumers.Go(func() {
				for batch, err := range g.Batches(ctx) {
					if err != nil {
						return
					}
					for r := range batch.Records() {
						seen.Store(fmt.Sprint(name, r.Partition, r.Offset), true)
					}
				}
			})
		}
		p := producerOf(t, cl)
		for name, handle := range map[string]func(context.Context, *client.Delivery) error{
			"dead": func(ctx context.Context, d *client.Delivery) error { return d.Dead(ctx, "poison") },
			"transact": func(ctx context.Context, d *client.Delivery) error {
				return d.AckAndSendAtomic(ctx, p, client.Message{Topic: "results"})
			},
		} {
			q, err := cl.Queue("t", name, client.DeadLetters("letters"))
			require.NoError(t, err)
			consumers.Go(func() { _ = q.Work(ctx, 3, handle) }) // it ends with the context
		}
		join("running")

		for round, event := range []func(){func() {}, func() { c.Cut(a, b) }, c.Heal, func() { c.Cut(b, a) }} {
			testenv.Sleep(10 * time.Second) // the connections become idle
			event()
			bound := time.After(8 * time.Second)
			name := fmt.Sprint("new", round)
			join(name)
			sendToAll(t, producerOf(t, c.Nodes[2].Client()))
			testenv.Sleep(2 * time.Second) // a change that is in flight at the cut may have an unknown outcome
			create(t, cl, name, 1)
			<-bound
			for _, group := range []string{"running", name} {
				for partition := range 3 {
					_, ok := seen.Load(fmt.Sprint(group, partition, round))
					require.True(t, ok, "round %d, group %s, partition %d", round, group, partition)
				}
			}
			require.Len(t, read(t, cl, "letters"), 3*(round+1))
			require.Len(t, read(t, cl, "results"), 3*(round+1))
		}
	})
}

func TestOperatorsSeeACutLink(t *testing.T) {
	run(t, func(t *testing.T, c *clustertest.Cluster) {
		a, b, third := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		c.Cut(a, b)
		a.Kill() // its new process is admitted through the third node
		a.Start()
		c.Settle()
		for _, n := range c.Nodes {
			require.Len(t, n.Status("").CutLinks, 2)
		}
		require.Contains(t, problemsOf(a), "no answer from "+b.Peer)
		require.EqualValues(t, 2, counterOf("cluster_nodes_relayed", c.Nodes...))
		require.NoError(t, a.Member.Restartable(t.Context()))
		require.ErrorContains(t, third.Member.Restartable(t.Context()), "only through")
		_, err := a.Member.Change(t.Context(), "", &adminwire.Change{Action: adminwire.Shrink, Node: third.Addr})
		require.ErrorContains(t, err, "only through")

		c.Heal()
		testenv.Sleep(6 * time.Second)
		require.Empty(t, third.Status("").CutLinks)
		require.Empty(t, strings.TrimSpace(problemsOf(c.Nodes...)))
		require.NoError(t, third.Member.Restartable(t.Context()))
	})
}
