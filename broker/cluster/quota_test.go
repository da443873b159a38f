package cluster_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func TestTopicQuotaHoldsUnderConcurrentCreations(t *testing.T) {
	withProducer := func(send func(*testing.T, *client.Producer, client.Message) error) func(*testing.T, *client.Client, string) error {
		return func(t *testing.T, cl *client.Client, topic string) error {
			p, err := cl.NewProducer()
			if err != nil {
				return err
			}
			return errors.Join(send(t, p, client.Message{Topic: topic}), p.Close(t.Context()))
		}
	}
	for name, creates := range map[string]func(*testing.T, *client.Client, string) error{
		"create": func(t *testing.T, cl *client.Client, topic string) error {
			_, err := cl.CreateTopic(t.Context(), topic, nil, false)
			return err
		},
		"publish": withProducer(func(t *testing.T, p *client.Producer, m client.Message) error {
			_, err := p.Send(t.Context(), m)
			return err
		}),
		"transaction": withProducer(func(t *testing.T, p *client.Producer, m client.Message) error { return p.SendAtomic(t.Context(), m) }),
		"queue": func(t *testing.T, cl *client.Client, topic string) error {
			q, err := cl.Queue(topic, "q")
			if err == nil {
				_, err = q.Ensure(t.Context())
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			options := clustertest.WithAuth(t)
			options.Broker = func(o *broker.Options) { o.Partitions = 10 }
			run(t, func(t *testing.T, c *clustertest.Cluster) {
				admin := c.Nodes[0].Client(asRoot)
				login := tokenUser(t, admin, "ann")
				_, err := admin.PutUser(t.Context(), "ann", access.UserChange{Roles: new(access.RoleProducer | access.RoleConsumer), Quotas: &access.Quotas{Topics: 3}})
				require.NoError(t, err)
				race := func(prefix string, names int) (succeeded int) {
					var all sync.WaitGroup
					errs := make([]error, 24)
					for i := range errs {
						cl := c.Nodes[i%3].Client(login)
						all.Go(func() { errs[i] = creates(t, cl, fmt.Sprint(prefix, i%names)) })
					}
					all.Wait()
					for _, err := range errs {
						if err == nil {
							succeeded++
						} else if names > 1 || name != "create" {
							require.ErrorIs(t, err, protocol.Quota)
						} else {
							require.ErrorIs(t, err, protocol.Exists)
						}
					}
					c.Settle()
					require.Len(t, c.Nodes[0].Broker.Topics(), 3)
					return succeeded
				}
				require.Equal(t, 3, race("t", 24))

				require.NoError(t, admin.DeleteTopic(t.Context(), c.Nodes[0].Broker.Topics()[0].Name()))
				_, err = c.Nodes[1].Client(login).CreateTopic(t.Context(), "refused", protocol.TopicSettings{setting(protocol.SettingPartitions, 20)}, false)
				require.ErrorContains(t, err, "limits.partitions", "a creation that fails gives its place back")
				want := 24 // one name takes one place, however many ask for it
				if name == "create" {
					want = 1
				}
				require.Equal(t, want, race("shared", 1))
			}, options)
		})
	}
}
