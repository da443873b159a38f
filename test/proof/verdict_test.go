package proof

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/proof/check"
)

// finish ends the load on a healed cluster, and checks all histories and all replicas.
func (l *load) finish() {
	l.note("draining")
	l.settle()
	l.stopSending()
	l.senders.Wait()
	l.settle()
	l.shared.Finish()
	await(l.t, "the consumers to finish", l.drained)
	l.stopReceiving()
	l.receivers.Wait()
	l.note("checking")
	for a, pulse := range l.progress.pulses {
		if bounded(a.name) {
			l.report("availability of "+a.name, check.Progress(a.partition, pulse.ended, l.windows), nil)
		}
	}
	final := l.contents(events.name)
	l.report(events.name, l.streams[events].Check(final), nil)
	l.report("group", check.Group(l.batches, final), l.batches)
	final = l.contents(jobs.name)
	l.report(jobs.name, l.streams[jobs].Check(final), l.streams[jobs])
	for _, name := range slices.Sorted(maps.Keys(l.queues)) {
		q := l.queues[name]
		q.Letters = l.contents(name + "-letters")
		l.report("queue-"+name, q.Check(final), q)
	}
	l.report(results.name, l.queues[transacting].Transactions(final, l.contents(results.name)), nil)
	l.report(later.name, l.delays.Check(l.contents(later.name)), l.delays)
	for partition, accesses := range l.registers {
		l.report(fmt.Sprint("register-", partition), check.Register(uint32(partition), accesses), accesses)
	}
	l.compareQueues()
	l.verify()
	l.requireAlive()
	l.note("checked")
}

// verify runs cluster verify, which compares the frames and checkpoints of all replicas, and the metadata.
func (c *cluster) verify() {
	await(c.t, "a complete comparison", func() error {
		err := c.command("cluster", "verify")
		if exit := new(exec.ExitError); errors.As(err, &exit) && exit.ExitCode() == int(cli.ExitDamage) {
			c.t.Fatal(err)
		}
		return err
	})
}

// report fails the test if there are violations, and saves the history next to the logs.
func (c *cluster) report(name string, found check.Violations, history any) {
	if len(found) == 0 {
		return
	}
	if c.expected != nil {
		c.expected(name, found)
		return
	}
	var text strings.Builder
	for _, v := range found[:min(len(found), 10)] {
		fmt.Fprintf(&text, "\n%s", v)
	}
	c.t.Errorf("%s:%s", name, &text)
	if history != nil {
		require.NoError(c.t, json.NewEncoder(c.create(name+".json")).Encode(history))
	}
}

// asLeader calls try until it succeeds within one term in which a node leads a partition.
func (c *cluster) asLeader(n *node, topic string, partition uint32, try func() error) {
	await(c.t, fmt.Sprintf("%s to serve %s/%d", n, topic, partition), func() error {
		if err := c.transfer(topic, partition, n); err != nil {
			return err
		}
		before := c.partition(topic, partition)
		if err := try(); err != nil {
			return err
		}
		if after := c.partition(topic, partition); before.Leader != n.addr() || after.Term != before.Term {
			return fmt.Errorf("the leader is %s", after.Leader)
		}
		return nil
	})
}

// contents reads every replica of a topic by making its node the leader, and compares them.
func (c *cluster) contents(topic string) (final check.Contents) {
	for _, p := range c.status(topic).Partitions {
		require.GreaterOrEqual(c.t, len(p.Replicas), min(3, len(c.members())), "%+v", p)
		for i, replica := range p.Replicas {
			n := c.host(replica.Client)
			var values []string
			c.asLeader(n, topic, p.Partition, func() (err error) {
				values, err = c.read(topic, p.Partition)
				return err
			})
			if i == 0 {
				final = append(final, values)
			}
			c.report(topic, check.Replica(n.name, p.Partition, values, final[p.Partition]), nil)
		}
	}
	return final
}

// requireContents checks that every replica of a topic has exactly the given values.
func (c *cluster) requireContents(topic string, want ...[]string) {
	for partition, got := range c.contents(topic) {
		c.report(topic, check.Replica("the cluster", uint32(partition), got, want[partition]), nil)
	}
	c.verify()
}

func (c *cluster) read(topic string, partition uint32) (values []string, _ error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	for r, err := range c.admin.Read(ctx, topic, client.OfPartition(partition), client.From(protocol.Start), client.Until(protocol.End)) {
		if err != nil {
			return nil, err
		}
		if r.Offset != uint64(len(values)) {
			c.t.Fatalf("%s/%d has offset %d after %d messages", topic, partition, r.Offset, len(values))
		}
		values = append(values, valueIn(r))
	}
	return values, nil
}

// compareQueues checks that every replica rebuilds the same accounts from its own checkpoint and log.
func (l *load) compareQueues() {
	for _, p := range l.status(jobs.name).Partitions {
		for _, replica := range p.Replicas {
			for name, q := range l.queues {
				var info protocol.SubscriptionInfo
				l.asLeader(l.host(replica.Client), jobs.name, p.Partition, func() (err error) {
					info, err = l.admin.DescribeSubscription(l.t.Context(), jobs.name, name)
					return err
				})
				require.Equal(l.t, q.Counts, info.Counts, "queue %s while %s leads partition %d", name, replica.Client, p.Partition)
			}
		}
	}
}
