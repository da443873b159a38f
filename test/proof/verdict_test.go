package proof

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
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
	l.checkAvailability()
	followed := &model.Reading{Reader: "the reader"}
	for _, r := range l.reads[events] {
		followed.Entries = append(followed.Entries, r.Entry)
	}
	l.streams[events].Readings = []*model.Reading{followed}
	l.checkStream(events)
	l.group.Log = l.streams[events].Log
	l.report("group", l.group.CheckDrained(), l.group)
	l.checkStream(jobs)
	l.checkQueues()
	l.checkDelays()
	for partition, accesses := range l.registers {
		l.report(fmt.Sprint("register-", partition), model.CheckOffsetAccesses(accesses), accesses)
	}
	l.compareQueues()
	l.verify()
	l.requireAlive()
	l.note("checked")
}

func (l *load) checkAvailability() {
	for a, pulse := range l.progress.pulses {
		if !bounded(a.name) {
			continue
		}
		for _, fault := range l.windows {
			l.report(fmt.Sprintf("availability of %s/%d", a.name, a.partition), fault.CheckPauses(pulse.ended), nil)
		}
	}
}

func (l *load) checkStream(t topic) {
	s := l.streams[t]
	s.Log = l.logOf(t, l.contents(t.name))
	l.report(t.name, s.Check(), s)
}

func (l *load) checkQueues() {
	l.queues[transacting].Outputs = l.logOf(jobs, l.contents(results.name))
	for _, name := range slices.Sorted(maps.Keys(l.queues)) {
		q := l.queues[name]
		q.Log, q.Letters = l.streams[jobs].Log, l.logOf(jobs, l.contents(name+"-letters"))
		l.report("queue-"+name, q.Check(), q)
	}
}

// checkDelays takes the time at which a message was read for that of its release, because the brokers' clocks are
// wrong. A message may be early by as much as a clock was ahead while it waited.
func (l *load) checkDelays() {
	read := make([][]string, later.partitions)
	for _, r := range l.reads[later] {
		read[r.Partition] = append(read[r.Partition], r.value)
		var ahead time.Duration
		for _, s := range l.skews {
			if s.From <= r.at && s.Until >= sentAt(r.value) {
				ahead = max(ahead, s.ahead)
			}
		}
		l.delays.Stored = append(l.delays.Stored, &model.Message{Address: r.Address, Number: r.Number, Intact: r.Intact, At: r.at + ahead})
	}
	for partition, stored := range l.contents(later.name) {
		l.report(fmt.Sprintf("the reader of %s/%d", later.name, partition), model.CheckSameValues(read[partition], stored), nil)
	}
	l.report(later.name, l.delays.Check(), l.delays)
}

// logOf identifies values, by partition and offset, among those that were sent to a topic.
func (l *load) logOf(sentTo topic, values [][]string) model.Log {
	log := model.Log{}
	for partition := range uint32(len(values)) {
		log[partition] = nil
		for offset, value := range values[partition] {
			log[partition] = append(log[partition], l.entry(sentTo, model.Address{Partition: partition, Offset: uint64(offset)}, value))
		}
	}
	return log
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
func (c *cluster) report(name string, found model.Verdict, history any) {
	if len(found) == 0 {
		return
	}
	if c.expected != nil {
		c.expected(name, found)
		return
	}
	c.t.Errorf("%s:\n%s", name, found.Describe())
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
func (c *cluster) contents(topic string) (final [][]string) {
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
			c.report(fmt.Sprintf("%s/%d on %s", topic, p.Partition, n), model.CheckSameValues(values, final[p.Partition]), nil)
		}
	}
	return final
}

// requireContents checks that every replica of a topic has exactly the given values.
func (c *cluster) requireContents(topic string, want ...[]string) {
	for partition, got := range c.contents(topic) {
		c.report(fmt.Sprint(topic, "/", partition), model.CheckSameValues(got, want[partition]), nil)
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
				require.Equal(l.t, q.Counts, countsOf(info.Counts), "queue %s while %s leads partition %d", name, replica.Client, p.Partition)
			}
		}
	}
}
