package operate

import (
	"bytes"
	"context"
	"flag"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/groups"
	"github.com/millrace-mq/millrace/cmd/millrace/queues"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// site is a broker or cluster in which the transaction of billing is open at offset 0 of orders.
type site struct {
	*testing.T
	cl   *client.Client
	addr string
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

func (s site) begin() *client.Transaction {
	_, err := s.cl.EnsureTopic(s.Context(), "orders", client.TopicPartitions(1))
	require.NoError(s, err)
	p, err := s.cl.NewTransactionalProducer(s.Context(), "billing", client.TransactionTimeout(time.Hour))
	require.NoError(s, err)
	tx, err := p.Begin(s.Context())
	require.NoError(s, err)
	_, err = tx.Send(s.Context(), client.Message{Topic: "orders", Value: []byte("one")})
	require.NoError(s, err)
	return tx
}

// peek is the command of package main, for the queue workers.
func (s site) peek() cli.Command {
	run := func(ctx context.Context, c *cli.Call) error {
		return queues.Peek(ctx, c, s.cl, &queues.PeekOptions{Group: "workers", State: "any"})
	}
	return cli.Command{Name: "peek", Args: "TOPIC", MinArgs: 1, MaxArgs: 1, Setup: func(*flag.FlagSet) cli.RunFunc { return run }}
}

// run returns the output of a command line, which must have that exit code.
func (s site) run(want cli.ExitCode, line string) string {
	s.Helper()
	var out bytes.Buffer
	code := cli.Run(s.Context(), []cli.Command{ListTransactions, ShowTransaction, EndTransaction, queues.Create, queues.Show, queues.Ls, queues.Rm, queues.Purge, groups.Show, s.peek()}, append(strings.Fields(line), "--addr", s.addr),
		cli.World{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out, Now: time.Now, Dialer: s.dial})
	require.Equal(s, want, code, out.String())
	return out.String()
}

func (s site) values() (list []string) {
	testenv.Sleep(time.Second)
	for r, err := range s.cl.Read(s.Context(), "orders", client.From(protocol.Start), client.Until(protocol.End)) {
		require.NoError(s, err)
		list = append(list, string(r.Value))
	}
	return list
}

func notices(t *testing.T, cl *client.Client) string {
	var reply adminwire.HealthReply
	require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpHealth, health.NoticeCheck, &adminwire.Health{}, &reply))
	return strings.Join(health.TakeWarnings(&reply), "\n")
}

func TestOpenTransactionIsNamedAndAborted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{})
		s := site{t, c.Client(), c.Nodes[0].Addr, c.Dial}
		tx := s.begin()
		s.run(cli.ExitOK, "subs create orders workers")
		require.NoError(t, s.cl.CommitGroup(t.Context(), "audit", "orders", map[uint32]uint64{0: 0}))
		require.NotContains(t, notices(t, s.cl), "billing", "it is young")

		testenv.Sleep(3 * time.Minute)
		const clause = `readers of orders/0 wait at offset 0 for the transaction of "billing", which has been open for 3 minutes`
		for _, n := range c.Nodes {
			cl, err := client.Open(t.Context(), n.Addr, client.Dialer(c.Dial))
			require.NoError(t, err)
			require.Contains(t, notices(t, cl), clause)
			require.NoError(t, cl.Close())
		}
		oneLine := func(text string) string { return strings.Join(strings.Fields(text), " ") }
		require.Contains(t, oneLine(s.run(cli.ExitOK, "subs show orders workers")), clause)
		require.Contains(t, oneLine(s.run(cli.ExitOK, "groups show audit")), clause)
		require.Regexp(t, `billing +open +\S* *18\d`, s.run(cli.ExitOK, "transactions ls --open"))
		require.Regexp(t, `0 +0 +billing +open`, s.run(cli.ExitOK, "transactions ls --topic orders"))
		require.Contains(t, s.run(cli.ExitOK, "transactions show billing"), "orders, partitions [0]")
		s.run(cli.ExitNotFound, "transactions show other")

		for _, wrong := range []string{"billing", "billing --commit", "billing --commit --abort", "--abort", "--abort --topic orders", "billing --abort --offset 0"} {
			s.run(cli.ExitUsage, "transactions end --yes "+wrong)
		}
		require.Contains(t, s.run(cli.ExitRuntime, "transactions end --topic orders --partition 0 --commit --yes"), "still open")
		require.Contains(t, s.run(cli.ExitRuntime, "transactions end billing --abort"), "standard input is not a terminal; nothing was done")
		require.Contains(t, s.run(cli.ExitOK, "transactions end billing --abort --dry-run"), "would abort")
		s.run(cli.ExitOK, "transactions end billing --abort --yes")
		require.ErrorIs(t, tx.Commit(t.Context()), client.ErrTransactionAborted)
		s.run(cli.ExitNotFound, "transactions end billing --abort --yes")
		require.Empty(t, s.values())
		testenv.Sleep(time.Minute)
		require.NotContains(t, notices(t, s.cl), "billing")
		require.NotContains(t, s.run(cli.ExitOK, "transactions ls --open"), "billing")
	})
}

func TestTransactionIsEndedAfterItsCoordinatorsWereLost(t *testing.T) {
	for flag, want := range map[string][]string{"--commit": {"one"}, "--abort": nil} {
		t.Run(flag, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
					disk := o.FS
					entries, _ := disk.ReadDir("topics") // the first start has none
					for _, e := range entries {
						if strings.HasPrefix(e.Name, txn.Topic) {
							require.NoError(t, disk.RemoveAll("topics/"+e.Name))
						}
					}
				}})
				s := site{t, b.Client(), b.Addr(), b.Dial}
				s.begin()
				b.Restart(false)
				b.Advance(time.Hour)
				testenv.Sleep(30 * time.Second)
				require.Contains(t, notices(t, s.cl), "is in doubt")
				require.Regexp(t, `billing +in_doubt`, s.run(cli.ExitOK, "transactions ls --open"))
				require.Regexp(t, `billing +in_doubt`, s.run(cli.ExitOK, "transactions ls --topic orders"))
				s.run(cli.ExitNotFound, "transactions show billing")
				s.run(cli.ExitNotFound, "transactions end --topic orders --partition 0 --offset 5 --yes "+flag)
				s.run(cli.ExitOK, "transactions end --topic orders --partition 0 --offset 0 --yes "+flag)
				require.Equal(t, want, s.values())
				require.NotContains(t, s.run(cli.ExitOK, "transactions ls --open"), "billing")
				require.NotContains(t, s.run(cli.ExitOK, "transactions ls --topic orders"), "billing")
			})
		})
	}
}

func TestHealthNamesATransactionOnceAfterAFailover(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t, clustertest.Options{})
		site{T: t, cl: c.Client()}.begin()
		testenv.Sleep(time.Minute)
		former := c.Leader("orders", 0)
		var clients []*client.Client
		for _, n := range c.Others(former) {
			clients = append(clients, n.Client())
		}
		former.Kill()
		for range 60 { // until the former leader's last report has expired
			testenv.Sleep(time.Second)
			for _, cl := range clients {
				require.LessOrEqual(t, strings.Count(notices(t, cl), "readers of orders/0 wait"), 1)
			}
		}
		require.Contains(t, notices(t, clients[0]), "readers of orders/0 wait")
	})
}

func TestJobsBehindATransactionAreCounted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		s := site{t, b.Client(), b.Addr(), b.Dial}
		s.begin()
		s.run(cli.ExitOK, "subs create orders workers")
		testenv.Sleep(10 * time.Second)
		for line, want := range map[string]string{
			"ls":                          `workers +healthy +1 +0`,
			"ls orders":                   "1 job waits behind a transaction that has been open for 10",
			"ls -o json":                  `"behind_transaction":1`,
			"ls orders -o json":           `"behind_transaction":1`,
			"show orders workers":         "\n1 job waits behind an open transaction",
			"purge orders workers --yes":  "Not purged: 1 job waits",
			"rm orders workers --dry-run": "1 unsettled message",
		} {
			require.Regexp(t, want, s.run(cli.ExitOK, "subs "+line))
		}
		require.Contains(t, s.run(cli.ExitOK, "peek orders"), "Not shown: 1 job waits behind a transaction")
	})
}
