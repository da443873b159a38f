package client_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
)

// recreation is a topic t of two partitions that is replaced while a client is cut off.
type recreation struct {
	partitions, count int // of the new topic
	restart           bool
	limited           bool // the client's user may consume and publish, but not describe

	broker *brokertest.Broker
	admin  *client.Client
	client *client.Client // is cut off
	cut    atomic.Bool
}

// eachRecreation runs test for each kind of replacement. The old topic has five messages in each partition.
func eachRecreation(t *testing.T, test func(*testing.T, *recreation)) {
	for name, r := range map[string]*recreation{
		"longer":                   {partitions: 2, count: 9},
		"shorter":                  {partitions: 2, count: 3},
		"more partitions, restart": {partitions: 3, count: 9, restart: true},
		"fewer partitions":         {partitions: 1, count: 9},
		"no right to describe":     {partitions: 2, count: 9, restart: true, limited: true},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				r.start(t)
				test(t, r)
			})
		})
	}
}

// start runs the broker with the old topic.
func (r *recreation) start(t *testing.T) {
	if r.limited {
		r.broker = guarded(t)
		r.admin = r.broker.Client(client.User("root", "root's"))
		password := "app's"
		_, err := r.admin.PutUser(t.Context(), "app", access.UserChange{New: true, Password: &password})
		require.NoError(t, err)
		for _, rule := range []access.Rule{
			{Name: "app", Resource: access.ResourceTopic, Pattern: "t", Rights: access.RightsOf(protocol.RightRead, protocol.RightWrite)},
			{Name: "app", Resource: access.ResourceGroup, Match: access.MatchPrefix, Rights: access.RightsOf(protocol.RightRead, protocol.RightCreate)},
		} {
			require.NoError(t, r.admin.PutRule(t.Context(), rule))
		}
		r.connect(client.User("app", password))
	} else {
		r.broker = testenv.Start(t)
		r.admin = r.broker.Client()
		r.connect()
	}
	createFilled(t, r.admin, 2, 5, "old")
}

func (r *recreation) connect(opts ...client.Option) {
	r.client = r.broker.Client(append(opts, client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		if r.cut.Load() {
			return nil, net.ErrClosed
		}
		return r.broker.Dial(ctx, network, addr)
	}))...)
}

func (r *recreation) replace(t *testing.T) {
	r.cut.Store(true)
	r.broker.DropConnections()
	testenv.Sleep(10 * time.Second)
	require.NoError(t, r.admin.DeleteTopic(t.Context(), "t"))
	createFilled(t, r.admin, r.partitions, r.count, "new")
	if r.restart {
		r.broker.Restart(false)
	}
	r.cut.Store(false)
}

// all lists the messages of the new topic.
func (r *recreation) all() (list []string) {
	for n := range r.partitions {
		for i := range r.count {
			list = append(list, fmt.Sprintf("%d:new-%d", n, i))
		}
	}
	return list
}

func placedValue(rec *client.Record) string { return fmt.Sprintf("%d:%s", rec.Partition, rec.Value) }

// Guarantee: a reader gets no silent gaps or duplicates.
func TestReaderFailsWhenItsTopicIsRecreated(t *testing.T) {
	for name, tc := range map[string]struct {
		opts  []client.ReadOption
		after int // records
	}{
		"following":          {nil, 10},
		"one partition":      {[]client.ReadOption{client.OfPartition(0)}, 5},
		"between partitions": {[]client.ReadOption{client.Until(protocol.End)}, 5},
	} {
		t.Run(name, func(t *testing.T) {
			eachRecreation(t, func(t *testing.T, r *recreation) {
				ctx, stop := context.WithTimeout(t.Context(), time.Minute)
				defer stop()
				n := 0
				for _, err := range r.client.Read(ctx, "t", tc.opts...) {
					if n == tc.after {
						require.ErrorIs(t, err, protocol.UnknownTopic)
						return
					}
					require.NoError(t, err)
					if n++; n == tc.after {
						r.replace(t)
					}
				}
				t.Fatal("the read ended without an error")
			})
		})
	}
}

func TestReaderThatHasReceivedNothingFailsWhenItsTopicIsRecreated(t *testing.T) {
	eachRecreation(t, func(t *testing.T, r *recreation) {
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		first := make(chan error, 1)
		go func() {
			for _, err := range r.client.Read(ctx, "t", client.From(protocol.End)) {
				first <- err
				break
			}
		}()
		testenv.Sleep(time.Second)
		r.replace(t)
		require.ErrorIs(t, <-first, protocol.UnknownTopic)
	})
}

func TestGroupReadsARecreatedTopicFromItsStart(t *testing.T) {
	testGroupAcrossRecreation(t, 4, client.InitialPosition(protocol.At(3)))
}

// Owner epochs start again in the new topic, so a claim that survived the reconnect would go on at its old offset.
func TestGroupWithDefaultOptionsReadsARecreatedTopicFromItsStart(t *testing.T) {
	testGroupAcrossRecreation(t, 10)
}

func testGroupAcrossRecreation(t *testing.T, oldMessages int, options ...client.GroupOption) {
	eachRecreation(t, func(t *testing.T, r *recreation) {
		g, err := r.client.JoinGroup("g", []string{"t"}, options...)
		require.NoError(t, err)
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var got []string
		for b, err := range g.Batches(ctx) {
			if err != nil {
				require.ErrorIs(t, err, context.DeadlineExceeded)
				break
			}
			for rec := range b.Records() {
				if got = append(got, placedValue(rec)); len(got) == oldMessages {
					r.replace(t)
				}
			}
		}
		require.ElementsMatch(t, r.all(), got[oldMessages:])
	})
}

func TestQueueSettlesNothingOfARecreatedTopicAndGetsAllOfIt(t *testing.T) {
	eachRecreation(t, func(t *testing.T, r *recreation) {
		q, err := r.client.Queue("t", "q", client.BeginAt(protocol.At(3)))
		require.NoError(t, err)
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		var old []*client.Delivery
		var got []string
		for d, err := range q.Deliveries(ctx) {
			if err != nil {
				require.ErrorIs(t, err, context.DeadlineExceeded)
				break
			}
			if len(old) < 4 {
				if old = append(old, d); len(old) == 4 {
					r.replace(t)
					require.ErrorIs(t, old[0].Ack(ctx), protocol.LeaseLost, "asked for before the reconnect")
				}
				continue
			}
			if got == nil {
				require.ErrorIs(t, old[1].Ack(ctx), protocol.LeaseLost, "asked for after the reconnect")
			}
			got = append(got, placedValue(&d.Record))
			require.NoError(t, d.Ack(ctx))
		}
		require.ElementsMatch(t, r.all(), got)
	})
}

func TestProducerContinuesInARecreatedTopic(t *testing.T) {
	eachRecreation(t, func(t *testing.T, r *recreation) {
		p, err := r.client.NewProducer()
		require.NoError(t, err)
		m := client.Message{Topic: "t", Partition: client.Partition(0), Value: []byte("v")}
		_, err = p.Send(t.Context(), m)
		require.NoError(t, err)
		r.replace(t)
		ack, err := p.Send(t.Context(), m)
		require.NoError(t, err)
		require.False(t, ack.Duplicate)
		require.EqualValues(t, r.count, ack.Offset)
	})
}

func TestReaderFailsWhenOffsetsThatItReadAreReusedAfterAPowerCut(t *testing.T) {
	for name, lose := range map[string]bool{"suffix lost": true, "nothing lost": false} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var onOpen func(vfs.FS)
				r := recreation{broker: testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) {
					if onOpen != nil {
						onOpen(o.FS)
					}
				}})}
				r.admin = r.broker.Client()
				r.connect()
				info, err := r.admin.CreateTopic(t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingDurability, Value: uint64(protocol.LevelWritten)}}, false)
				require.NoError(t, err)
				p, err := r.admin.NewProducer(client.Unnumbered())
				require.NoError(t, err)
				send := func(value string) {
					_, err := p.Send(t.Context(), client.Message{Topic: "t", Value: []byte(value)})
					require.NoError(t, err)
				}
				send("read")
				if lose { // the last frame is torn
					onOpen = func(disk vfs.FS) {
						skipCase{at: atBody, bit: 1}.flip(t, disk, fmt.Sprintf("topics/t.%016x/0", info.ID), 0, 1)
					}
				}
				for rec, err := range r.client.Read(t.Context(), "t") {
					if err == nil && string(rec.Value) == "read" {
						r.cut.Store(true)
						r.broker.Restart(false)
						testenv.Sleep(time.Second)
						send("first")
						send("second")
						r.cut.Store(false)
						continue
					}
					if lose {
						require.ErrorIs(t, err, protocol.LostSuffix)
					} else {
						require.NoError(t, err)
						require.Equal(t, "first", string(rec.Value))
					}
					break
				}
			})
		})
	}
}
