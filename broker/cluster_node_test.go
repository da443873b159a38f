package broker

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/broker/partition/commits"
	"github.com/millrace-mq/millrace/broker/partition/retention"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// scripted runs f with a scriptedCluster in a bubble.
func scripted(t *testing.T, f func(t *testing.T, c *scriptedCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, newScriptedCluster(t)) })
}

// elapse lets virtual time pass and the brokers become idle.
func elapse(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func setting(id protocol.SettingID, value uint64) protocol.Setting {
	return protocol.Setting{ID: id, Value: value}
}

func TestAResignedPartitionRefusesAndConfirmsNothingMore(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		other, err := c.nodes[1].Topic("t")
		require.NoError(t, err)
		_, err = other.Partition(0)
		require.ErrorIs(t, err, protocol.NotLeader)
		require.Zero(t, other.Info().Partitions[0])
		require.Empty(t, c.nodes[1].Health().Findings)

		old := g.leader()
		publish(t, old, "committed")
		w, woken := consume(t, old, group("g"), 1)
		require.Len(t, leaseAll(t, w), 1)
		g.hold(true)
		end, err := old.Append(entry(t, "truncated"), true)
		require.NoError(t, err)
		commit := make(waitingCommit, 1)
		old.Groups().StartCommit(protocol.GroupOffset{Group: "readers", Offset: 1}, commits.AnyOffset, commit, 0)
		require.NoError(t, old.Log().Sync(context.Background()))
		require.Equal(t, []string{"committed"}, contents(t, old), "a local flush is not a commit")

		before := woken.n.Load()
		g.failOver(0, 0) // the same node is elected again
		publish(t, g.leader(), "a", "b")
		publish(t, g.leader(), "c")
		require.ErrorIs(t, old.PartLog().WaitDurable(context.Background(), end.Index), protocol.UnknownOutcome, "another frame is committed at its index")
		require.ErrorIs(t, <-commit, protocol.UnknownOutcome)
		require.Greater(t, woken.n.Load(), before)
		_, err = old.Append(entry(t, "late"), true)
		require.Equal(t, protocol.NotLeader, code.Of(err).Code)
		_, _, err = w.Lease(1, nil)
		require.Equal(t, protocol.NotLeader, code.Of(err).Code)
		require.ErrorIs(t, old.PartLog().Barrier(context.Background()), protocol.NotLeader)
		require.Equal(t, []string{"committed", "a", "b", "c"}, contents(t, g.leader()))
		require.False(t, g.leader().Groups().Knows("readers"))
	})
}

func TestALeaseThatAFailoverLostDoesNotShareItsIDWithALaterOne(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		publish(t, g.leader(), "a")
		seen := map[uint64]bool{}
		for _, next := range []int{0, 1, 1, 0, 0} {
			w, _ := consume(t, g.leader(), group("g"), 1)
			g.hold(true)
			grants := lease(t, w, 1)
			require.Len(t, grants, 1, "the lease of the term before was not committed")
			require.NotContains(t, seen, grants[0].Lease)
			seen[grants[0].Lease] = true
			g.failOver(next, 0)
		}
	})
}

func TestACheckpointWaitsForTheCommitOfWhatItHolds(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		p := g.leader()
		publish(t, p, "a")
		require.NoError(t, p.Groups().Commit(context.Background(), "readers", 0))
		save := func() <-chan error {
			g.hold(true)
			g.leader().Groups().StartCommit(protocol.GroupOffset{Group: "readers", Offset: 1}, commits.AnyOffset, make(waitingCommit, 1), 0)
			saved := make(chan error, 1)
			go func() { saved <- g.leader().Checkpoints().Save(true) }()
			synctest.Wait()
			require.Empty(t, saved)
			return saved
		}
		saved := save()
		g.failOver(0, 0)
		require.ErrorIs(t, <-saved, protocol.UnknownOutcome)
		at, _ := g.leader().Groups().Committed("readers")
		require.Zero(t, at)

		saved = save()
		g.hold(false)
		require.NoError(t, <-saved)
		require.EqualValues(t, 1, g.w.Load().files.Load(), "followers are told")
	})
}

func TestALeaderSavesACheckpointEvery64MiB(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		p := c.create("t").leader()
		for range 2 {
			before := p.internals().Checkpoint
			p.Inspect().Grow(64<<20 - 1000)
			publish(t, p, "a")
			synctest.Wait()
			require.Equal(t, before, p.internals().Checkpoint)
			end := publish(t, p, strings.Repeat("x", 1000))
			synctest.Wait()
			require.Equal(t, end.Index, p.internals().Checkpoint)
		}
	})
}

func TestRemovedMessagesDoNotReturnAfterAFailover(t *testing.T) {
	for name, remove := range map[string]func(*testing.T, *scriptedCluster, *Partition){
		"retention": func(_ *testing.T, c *scriptedCluster, _ *Partition) { c.nodes[0].Tend(context.Background()) },
		"trim": func(t *testing.T, _ *scriptedCluster, p *Partition) {
			_, err := p.Retention().Trim(protocol.Position{Kind: protocol.PositionEnd}, binding.Unlimited, retention.Erase)
			require.NoError(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			scripted(t, func(t *testing.T, c *scriptedCluster) {
				g := c.create("t", setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingRetentionBytes, 200<<10),
					setting(protocol.SettingRetentionPolicy, uint64(protocol.RetainLimits)))
				p := g.leader()
				consume(t, p, group("g"), 1)
				ticket := scheduleOne(t, p, c.nodes[0].Now()+3600*second, "later")
				fill(t, p, "m", 8)
				synctest.Wait()
				remove(t, c, p)
				start, counts, kept := p.PartLog().Start(), account(t, p, "g"), contents(t, p)
				require.Positive(t, start)
				require.Zero(t, g.replicas[1].Log().Start(), "the follower has not copied the removal")

				// The new leader hides the messages even while it cannot commit the checkpoints that their removal needs.
				old := g.w.Load()
				g.resign()
				g.elect(1, old.term+1, true)
				synctest.Wait()
				p = g.leader()
				require.Zero(t, g.replicas[1].Log().Start())
				require.Equal(t, start, p.PartLog().Start())
				_, err := p.Reader().Stretch(false).Seek(0)
				require.Equal(t, start, code.Of(err).From)
				require.Equal(t, kept, contents(t, p))
				require.Equal(t, counts, account(t, p, "g"))

				g.hold(false)
				require.Equal(t, start, g.replicas[1].Log().Start())
				g.failOver(1, 0)
				require.Equal(t, counts, account(t, g.leader(), "g"))
				require.Equal(t, []uint64{ticket}, waiting(t, g.leader()))
			})
		})
	}
}

func TestRetentionRemovesNothingBeforeItsRecordIsCommitted(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t", setting(protocol.SettingSegmentBytes, 64<<10), setting(protocol.SettingRetentionBytes, 200<<10))
		fill(t, g.leader(), "m", 8)
		g.hold(true)
		c.nodes[0].Tend(context.Background()) // gives up waiting
		require.Zero(t, g.replicas[0].Log().Start())
		g.failOver(1, 0)
		require.Zero(t, g.leader().PartLog().Start())
	})
}

func TestRetentionKeepsADelayedMessageUntilItsFiringIsCommitted(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t", setting(protocol.SettingRetention, 5000))
		scheduleOne(t, g.leader(), c.nodes[0].Now()+10*second, "later")
		require.NoError(t, g.leader().Log().Seal())
		g.hold(false) // commits the frame after the segment
		g.hold(true)
		elapse(11 * time.Second)
		require.Empty(t, waiting(t, g.leader()))
		c.nodes[0].Tend(context.Background())
		g.failOver(0, 0)
		elapse(time.Second)
		require.Equal(t, []string{"later"}, contents(t, g.leader()))
	})
}

func TestSubscriptionsFollowTheMetadata(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		ctx := context.Background()
		c.create("t", setting(protocol.SettingPartitions, 2))
		remote := c.group("t", 1)
		publish(t, remote.leader(), "before")
		c.nodes[1].lagging = true
		spec := group("g")
		spec.From = protocol.Position{Kind: protocol.PositionEnd}
		_, err := c.nodes[0].CreateSubscription(ctx, "t", spec, 0)
		require.NoError(t, err)
		queues := func() map[uint32]protocol.SubscriptionRecord {
			live, _, _ := remote.leader().Subscriptions()
			return live
		}
		require.EqualValues(t, 1, queues()[1].Start, "the other node has committed it, from its own end")
		_, err = c.nodes[1].CreateSubscription(ctx, "t", spec, 0)
		require.ErrorIs(t, err, protocol.Exists)

		// A record that a failover truncates is appended again, with the same start.
		remote.hold(true)
		spec.Name = "h"
		require.NoError(t, c.nodes[1].Propose(ctx, meta.Command{CreateSubscription: &meta.CreateSubscription{Topic: remote.id.Topic, Spec: *spec, Starts: []uint64{0, 1}}}))
		remote.failOver(0, 0)
		require.EqualValues(t, 1, queues()[2].Start)

		// A leader with old metadata does not undo what its log already has.
		_, err = c.nodes[0].CreateSubscription(ctx, "t", group("g", uint64(protocol.SettingVisibility), 777), protocol.SubscriptionAlter)
		require.NoError(t, err)
		require.NoError(t, c.nodes[0].DeleteSubscription(ctx, "t", "h"))
		_, err = c.nodes[0].CreateSubscription(ctx, "t", group("i"), 0)
		require.NoError(t, err)
		want := queues()
		require.Len(t, want, 2)
		require.EqualValues(t, 777, want[1].Spec.Settings.Get(protocol.SettingVisibility))
		remote.failOver(1, 0)
		require.Equal(t, want, queues())
		_, _, err = remote.leader().Consume(ctx, group("i"), partition.ConsumerOptions{Consumer: 1, Wake: func() {}})
		require.NoError(t, err, "it syncs before it refuses a subscription")
		require.Equal(t, want, queues())
	})
}

func TestTopicsAreChangedThroughAnyNode(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		c.nodes[1].lagging = true
		_, err := c.nodes[1].Create("t", nil)
		require.ErrorIs(t, err, code.ErrTopicExists)
		_, err = c.nodes[1].Alter("t", protocol.TopicSettings{setting(protocol.SettingPartitions, 3)})
		require.NoError(t, err)
		_, err = c.nodes[0].Alter("t", protocol.TopicSettings{setting(protocol.SettingPartitions, 2)})
		require.ErrorIs(t, err, code.ErrFewerPartitions)
		require.EqualValues(t, 3, stat(t, c.nodes[0].Broker, "partitions"))

		_, _, err = g.leader().Groups().Reposition(&protocol.OwnerRecord{Group: "readers", Member: 1, Epoch: 5000}, nil)
		require.NoError(t, err)
		dir := g.leader().topic.dir
		require.NoError(t, c.nodes[1].Delete("t"))
		for _, n := range c.nodes {
			_, err = n.Topic("t")
			require.ErrorIs(t, err, code.ErrUnknownTopic)
			_, err = n.store.FS().Stat(dir)
			require.ErrorIs(t, err, fs.ErrNotExist)
			require.Zero(t, stat(t, n.Broker, "partitions"))
		}
		require.GreaterOrEqual(t, c.create("t").leader().Groups().Epoch("readers"), uint32(5000))
	})
}

func TestAnIdleSubscriptionIsRemovedOnlyIfEveryLeaderFindsItIdle(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t", setting(protocol.SettingPartitions, 2))
		w, _ := consume(t, c.group("t", 1).leader(), group("g", uint64(protocol.SettingDisconnectTimeout), 60_000), 1)
		left := func(after time.Duration) int {
			elapse(after)
			c.nodes[0].Tend(context.Background())
			live, _, _ := g.leader().Subscriptions()
			return len(live)
		}
		require.Equal(t, 1, left(2*time.Minute), "the other node has a consumer")
		w.Close()
		require.Equal(t, 1, left(50*time.Second))
		require.Equal(t, 0, left(11*time.Second))
	})
}

// An append to a hung disk holds subs.mu. A change that waits for the lock makes this test time out.
func TestANodeWhoseDiskHangsStillCommitsChangesOfSubscriptions(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		ctx, n := t.Context(), c.nodes[0]
		c.create("t").failOver(1, 0)
		put := func(name string, flags uint16, timeout uint64) error {
			_, err := n.CreateSubscription(ctx, "t", group(name, uint64(protocol.SettingDisconnectTimeout), timeout), flags)
			return err
		}
		require.NoError(t, errors.Join(put("paused", 0, 0), put("altered", 0, 0), put("deleted", 0, 0), put("idle", 0, 60_000)))
		elapse(2 * time.Minute)
		topic, err := n.Topic("t")
		require.NoError(t, err)
		n.hung = true
		topic.subs.mu.Lock()
		defer topic.subs.mu.Unlock()

		require.ErrorIs(t, n.PauseSubscription(ctx, "t", "paused", true), protocol.UnknownOutcome)
		require.ErrorIs(t, put("altered", protocol.SubscriptionAlter, 70_000), protocol.UnknownOutcome)
		require.ErrorIs(t, put("created", 0, 0), protocol.UnknownOutcome)
		require.ErrorIs(t, n.DeleteSubscription(ctx, "t", "deleted"), protocol.UnknownOutcome)
		topic.dropIdle(ctx)

		committed := c.state.Topic("t")
		require.True(t, committed.Subscription("paused").Spec.Settings.Paused())
		require.EqualValues(t, 70_000, committed.Subscription("altered").Spec.Settings.Get(protocol.SettingDisconnectTimeout))
		require.NotNil(t, committed.Subscription("created"))
		require.Nil(t, committed.Subscription("deleted"))
		require.Nil(t, committed.Subscription("idle"))
	})
}

// The request of a deposed leader reaches the dead-letter topic before or after that of its successor.
func TestADeadMessageHasOneLetterWhenTwoLeadersSendIt(t *testing.T) {
	for _, order := range []string{"reply lost", "request late"} {
		t.Run(order, func(t *testing.T) {
			scripted(t, func(t *testing.T, c *scriptedCluster) {
				g := c.create("t")
				publish(t, g.leader(), "poison")
				w, _ := consume(t, g.leader(), group("g"), 1)
				var first atomic.Bool
				resume := make(chan struct{})
				c.intercept(func(request []byte, serve func() ([]byte, error)) ([]byte, error) {
					if !bytes.Contains(request, []byte(opAppendLetters)) || first.Swap(true) {
						return serve()
					}
					if order == "request late" {
						<-resume
						return serve()
					}
					_, err := serve()
					<-resume
					return nil, errors.Join(err, protocol.UnknownOutcome)
				})
				require.Empty(t, settleAll(t, w, protocol.SettleDead, leaseAll(t, w)))
				g.failOver(1, 0)
				require.True(t, first.Load())
				require.EqualValues(t, 1, account(t, g.leader(), "g").Dead)
				close(resume)
				elapse(time.Second)
				require.Equal(t, []string{"poison"}, contents(t, c.group("t.dlq", 0).leader()))
			})
		})
	}
}

func TestNoLetterIsWrittenBeforeTheDeathIsCommitted(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		publish(t, g.leader(), "a")
		w, _ := consume(t, g.leader(), group("g"), 1)
		grants := leaseAll(t, w)
		g.hold(true)
		require.Empty(t, settleAll(t, w, protocol.SettleDead, grants))
		elapse(time.Second)
		g.failOver(1, 0)
		require.Empty(t, contents(t, c.group("t.dlq", 0).leader()))
		require.EqualValues(t, 1, account(t, g.leader(), "g").Leased)
	})
}

func TestATraceNamesTheNodesThatHoldAMessage(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		p := c.create("t").leader()
		publish(t, p, "a")
		reply, err := p.Trace(context.Background(), &protocol.Trace{Kind: protocol.TraceOffset})
		require.NoError(t, err)
		require.Equal(t, protocol.TraceReplicated, reply.Events[1].Kind)
		require.Equal(t, "a:1, b:2", reply.Events[1].Reason)
	})
}

func TestAStandaloneBrokerIsDescribedAsMetadata(t *testing.T) {
	b := open(t, options(vfs.NewMem()))
	p := obtain(t, b, "t")
	consume(t, p, group("kept"), 1)
	consume(t, p, group("removed"), 1)
	require.NoError(t, b.DeleteSubscription(context.Background(), "t", "removed"))
	topics, _, err := b.AsMetadata()
	require.NoError(t, err)
	require.Len(t, topics, 1)
	require.EqualValues(t, 2, topics[0].Generation)
	require.Len(t, topics[0].Partitions, 1)
	require.Len(t, topics[0].Subscriptions, 1)
	require.EqualValues(t, 1, topics[0].Subscription("kept").Generation)
}

func TestAStandaloneBrokerRefusesAMembersDirectory(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, open(t, options(disk)).Close())
	n, err := nodefile.Read(disk)
	require.NoError(t, err)
	n.Cluster = 7
	require.NoError(t, nodefile.Write(disk, n))
	_, err = Open(options(disk))
	require.ErrorIs(t, err, nodefile.ErrMember)
}

func TestATransferRebuildsNothingAndKeepsTheCounters(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		g := c.create("t")
		p := g.leader()
		publish(t, p, "a", "b")
		w, _ := consume(t, p, group("g"), 1)
		scheduleOne(t, p, c.nodes[0].Now()+second, "later")
		g.w.Load().refusing.Store(true)
		for range 2 {
			_, _, err := w.Lease(1, nil)
			require.Equal(t, protocol.NotLeader, code.Of(err).Code)
		}
		elapse(2 * time.Second)
		require.Zero(t, p.internals().Rebuilds)
		require.Zero(t, stat(t, c.nodes[0].Broker, "clock_errors"))
		require.Empty(t, c.nodes[0].Health().Findings)

		g.failOver(1, 0)
		require.Equal(t, []string{"a", "b", "later"}, contents(t, g.leader()))
		require.EqualValues(t, 2, p.topic.Partitions()[0].Flow().Records.Load())
	})
}

func TestADeletionWhoseReplyIsLostIsNotReportedAsRefused(t *testing.T) {
	scripted(t, func(t *testing.T, c *scriptedCluster) {
		c.create("t")
		c.nodes[0].losesDeletionReply = true
		require.Equal(t, protocol.UnknownOutcome, code.Of(c.nodes[0].Delete("t")).Code)
		require.ErrorIs(t, c.nodes[0].Delete("t"), code.ErrUnknownTopic)
	})
}
