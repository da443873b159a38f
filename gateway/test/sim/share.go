package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/client"
	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const shareGroup = "mailer"

// shareWorkload is a topic with a share group.
type shareWorkload struct {
	topic
	history rules.ShareGroup
	// With a compacted topic, the members leave at this time, and return only after the topic was compacted.
	absentFrom time.Duration
	returned   chan struct{}
}

func newShare(e *workload.Env) workload.Workload {
	return &shareWorkload{topic: topic{Env: e, name: "share", keys: 12}, absentFrom: model.Never, returned: make(chan struct{})}
}

// Start implements Workload.
func (w *shareWorkload) Start(ctx context.Context) error {
	settings := w.TopicSettings(w.name)
	if w.log.Compacted = settings.Maybe("cleanup", 30, "compact"); w.log.Compacted {
		settings.Maybe("max_compaction_lag", 60, "2s")
		w.absentFrom = w.Now() + workload.Between(w.Rand("absence"), 2*time.Second, 15*time.Second)
	}
	if err := w.create(ctx, 9192, settings); err != nil {
		return err
	}
	w.history.Lock = workload.Pick(w.Choices, "share.lock", 50, 2*time.Second, 500*time.Millisecond, 5*time.Second)
	w.history.Limit = workload.Pick(w.Choices, "share.delivery_limit", 70, 5, 1, 2, 2, 3, 3, 4)
	w.history.MaxLocks = workload.Pick(w.Choices, "share.max_locks", 20, 2000, 2, 5)
	w.history.LeaseCommitted = w.On("share.lease_committed", 50)
	for _, step := range []func(context.Context) error{w.configure, w.createQueue} {
		if err := workload.Eventually(ctx, func() error { return step(ctx) }); err != nil {
			return err
		}
	}
	w.startProducers(1, 250*time.Millisecond)
	for slot := range workload.Pick(w.Choices, "share.members", 80, 1, 2, 3) {
		w.startMembers(fmt.Sprint("sharer-", slot), slot == 1 && w.On("share.library", 40))
	}
	w.gateways.startFaults()
	return nil
}

// configure sets the configs of the group.
func (w *shareWorkload) configure(ctx context.Context) error {
	return w.inspector.configureGroup(ctx, shareGroup,
		setConfig("share.auto.offset.reset", "earliest"),
		setConfig("share.record.lock.duration.ms", fmt.Sprint(w.history.Lock.Milliseconds())),
		setConfig("share.delivery.count.limit", fmt.Sprint(w.history.Limit)),
		setConfig("share.partition.max.record.locks", fmt.Sprint(w.history.MaxLocks)))
}

func setConfig(name, value string) kmsg.IncrementalAlterConfigsRequestResourceConfig {
	return kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpSet, Value: &value}
}

func (c *kafkaClient) configureGroup(ctx context.Context, group string, configs ...kmsg.IncrementalAlterConfigsRequestResourceConfig) error {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group, Configs: configs}}
	response, err := request.RequestWith(ctx, c)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Resources[0].ErrorCode)
}

// createQueue lets a first member create the queue, and changes what no config can.
func (w *shareWorkload) createQueue(ctx context.Context) error {
	founder := &shareMember{kafkaClient: w.inspector, workload: w, id: "founder", gateway: w.inspector.SeedBrokers()[0]}
	if err := founder.heartbeat(ctx); err != nil {
		return err
	}
	if _, err := w.native.DescribeSubscription(ctx, w.name, shareGroup); err != nil || !w.history.LeaseCommitted {
		return err
	}
	settings := w.QueueSettings(shareGroup)
	settings.Set("lease_committed", "yes")
	_, err := w.native.AlterSubscription(ctx, w.name, protocol.SubscriptionSpec{Name: shareGroup, Settings: settings.List})
	return err
}

// startMembers runs one member after another. Each lives for a few seconds, and the last one until the run ends.
func (w *shareWorkload) startMembers(name string, library bool) {
	w.Go(func(ctx context.Context) {
		for rng := w.Rand(name); workload.Sleep(ctx, workload.Between(rng, 0, time.Second)); {
			absent := w.Now() >= w.absentFrom
			if absent {
				select {
				case <-w.returned:
				case <-ctx.Done():
					return
				}
			}
			end := min(w.absentFrom, w.Now()+workload.Between(rng, 0, 6*time.Second))
			if !w.On("share.restart_members", 80) {
				end = w.absentFrom
			}
			stays := func() bool { return absent || w.Now() < end || !w.Loaded() && !w.log.Compacted }
			if h := w.gateways.newClient(name); library {
				w.runLibraryMember(h, rng, stays)
			} else {
				w.runMember(h, rng, stays)
			}
		}
	})
}

// Drain implements Workload.
func (w *shareWorkload) Drain(ctx context.Context) error {
	if err := w.flush(ctx); err != nil {
		return err
	}
	if w.log.Compacted {
		const patience = time.Minute
		bounded, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		err := workload.Eventually(bounded, func() error { return w.compact(bounded) })
		w.Require(err == nil, "share/compaction", "the topic is not compacted: %v", err)
	}
	close(w.returned)
	return workload.Eventually(ctx, func() error { return w.requireSettled(ctx) })
}

// compact returns an error unless compaction leaves one record of each key.
func (w *shareWorkload) compact(ctx context.Context) error {
	started, err := w.native.CompactTopic(ctx, w.name, protocol.AllPartitions)
	if err != nil {
		return err
	}
	if _, err := w.native.AwaitCompaction(ctx, w.name, started, nil); err != nil {
		return err
	}
	if err := w.readLog(ctx); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if replaced := w.log.Replaced(); len(replaced) > 0 {
		return fmt.Errorf("%d replaced records are left, the first at %v", len(replaced), replaced[0].Address)
	}
	return nil
}

// requireSettled returns an error while the queue has unsettled records, or Kafka's tools show a lag.
func (w *shareWorkload) requireSettled(ctx context.Context) error {
	info, err := w.native.DescribeSubscription(ctx, w.name, shareGroup)
	if err != nil {
		return err
	}
	if c := info.Counts; c.Ready+c.Leased+c.Retrying > 0 {
		return fmt.Errorf("the queue has %+v", c)
	}
	if info.Counts.Expired > 0 {
		w.Reach("share group skips compacted records")
	}
	request := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	request.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: shareGroup}}
	response, err := request.RequestWith(ctx, w.inspector)
	if err != nil {
		return err
	}
	group := response.Groups[0]
	if group.ErrorCode != 0 || len(group.Topics) != 1 {
		return fmt.Errorf("the offsets of the group are %+v", group)
	}
	for _, p := range group.Topics[0].Partitions {
		if p.ErrorCode != 0 || p.Lag != 0 {
			return fmt.Errorf("the offsets of the group have %+v", p)
		}
	}
	return nil
}

// Check implements Workload.
func (w *shareWorkload) Check(ctx context.Context) error {
	if err := workload.Eventually(ctx, func() error { return w.readFinalState(ctx) }); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Report(w.log.Check())
	w.Report(w.history.Check(&w.log, w.Conditions()))
	return nil
}

func (w *shareWorkload) readFinalState(ctx context.Context) error {
	if err := errors.Join(w.requireSettled(ctx), w.readLog(ctx)); err != nil {
		return err
	}
	queue, err := w.native.Queue(w.name, shareGroup, client.NoCreate())
	if err != nil {
		return err
	}
	final := map[model.Address]rules.FinalState{}
	for _, r := range w.log.Stored {
		status, err := queue.Status(ctx, client.JobAt(r.Partition, r.Offset))
		if err != nil {
			return fmt.Errorf("the status of %v: %w", r.Address, err)
		}
		final[r.Address] = rules.FinalState{State: model.State(status.State.String()), Attempts: status.Attempts, At: w.Now()}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Final = final
	return nil
}
