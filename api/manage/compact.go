package manage

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// CompactionMode is what Compact does.
type CompactionMode uint8

// The modes.
const (
	PreviewCompaction CompactionMode = iota // report the last compaction, and start none
	StartCompaction
	WaitForCompaction // start a compaction, and report its result
)

// Compaction is the result of Compact.
type Compaction struct {
	Partitions []CompactedPartition
	Blocked    bool // queues or transactions hold everything that is left to compact; never set by a preview

	topic string
	mode  CompactionMode
}

// CompactedPartition is one partition's part of a Compaction. After StartCompaction, its figures of removals are zero.
type CompactedPartition struct {
	protocol.CleanupItem
	Failed   bool   // this request has; a preview also shows the Status of earlier compactions
	Reason   string // for a Status other than OK
	Earlier  string // after StartCompaction, why the previous compaction has failed
	HeldBack string // what compaction skips, and why
	Blocked  bool   // a queue or a transaction holds everything that is left to compact

	hasWork bool
}

// Compact starts or examines the compaction of one partition or of protocol.AllPartitions. The failure of a partition
// is no error; see Compaction.Err. If the wait is interrupted, it returns an error together with the state so far.
func Compact(ctx context.Context, cl *client.Client, topic string, partition uint32, mode CompactionMode) (*Compaction, error) {
	c := &Compaction{topic: topic, mode: mode}
	items, err := cl.Compaction(ctx, topic, partition)
	if err != nil {
		return nil, err
	}
	// This comes first, because afterwards a partition that was compacted as far as possible looks blocked.
	before := explain(ctx, cl, topic, items, false)
	if mode != PreviewCompaction {
		if items, err = cl.CompactTopic(ctx, topic, partition); err != nil {
			return nil, err
		}
	}
	for _, it := range items {
		e, explained := before[it.Partition]
		// A leader that gave no explanation may have work.
		e.HasWork = e.HasWork || !explained
		c.Partitions = append(c.Partitions, partitionOf(it, e, mode))
	}
	if mode == WaitForCompaction {
		err = c.await(ctx, cl)
	}
	isBlocked := func(p CompactedPartition) bool { return p.Blocked }
	hasWork := func(p CompactedPartition) bool { return p.hasWork }
	// The request counts as blocked only if a queue or transaction holds a partition back and no partition had work.
	c.Blocked = mode != PreviewCompaction && slices.ContainsFunc(c.Partitions, isBlocked) && !slices.ContainsFunc(c.Partitions, hasWork)
	return c, err
}

// explain asks each partition why its compaction has failed or is held back, and returns the answers by partition. It
// leaves out the partitions that give none.
func explain(ctx context.Context, cl *client.Client, topic string, items []protocol.CleanupItem, sealed bool) map[uint32]settingrules.CompactionExplanation {
	answers := make([]settingrules.CompactionExplanation, len(items))
	errs := make([]error, len(items))
	askEach(ctx, len(items), func(ctx context.Context, i int) {
		if items[i].Status == protocol.NoQuorum { // it would only wait for a leader again
			return
		}
		inquiry := settingrules.CompactionInquiry{Partition: items[i].Partition, Sealed: sealed}
		errs[i] = raw.Of(cl).Ask(ctx, protocol.OpCompactionExplain, topic, &inquiry, &answers[i])
	})
	found := map[uint32]settingrules.CompactionExplanation{}
	for i, it := range items {
		switch e := protocol.AsError(errs[i]); {
		case e == nil:
			found[it.Partition] = answers[i]
		case e.Code == it.Status: // the partition is not served
			found[it.Partition] = settingrules.CompactionExplanation{Refusal: e.Text()}
		}
	}
	return found
}

// partitionOf builds one partition's result from the broker's status it, and from e, the explanation that was fetched
// before the compaction was requested. In a preview, an error status after earlier runs describes the last compaction.
// Any other error status means that this request has failed.
func partitionOf(it protocol.CleanupItem, e settingrules.CompactionExplanation, mode CompactionMode) CompactedPartition {
	p := CompactedPartition{CleanupItem: it, HeldBack: heldBack(e), hasWork: e.HasWork}
	p.Blocked = waitsForClient(e) && !e.HasWork
	// The counts in the status are those of the previous compaction, so they are cleared.
	if mode != PreviewCompaction {
		p.Records, p.Freed = 0, 0
	}
	switch {
	case it.Status != protocol.OK && mode == PreviewCompaction && it.Runs > 0:
		p.Reason = reasonFor(it.Status, e.Failure)
	case it.Status != protocol.OK:
		p.Failed = true
		p.Reason = reasonFor(it.Status, e.Refusal)
	case mode == StartCompaction:
		p.Earlier = e.Failure
	}
	return p
}

// await waits for the compactions that have started, and puts their results into c.Partitions. It then asks each
// partition again what was held back or why it failed. It returns an error only if the wait itself fails.
func (c *Compaction) await(ctx context.Context, cl *client.Client) error {
	var ended []protocol.CleanupItem
	for i := range c.Partitions {
		p := &c.Partitions[i]
		if p.Failed {
			continue
		}
		items, err := cl.AwaitCompaction(ctx, c.topic, []protocol.CleanupItem{p.CleanupItem}, nil)
		if err != nil && items[0].Status == protocol.OK { // the wait has failed, not the compaction
			return err
		}
		p.CleanupItem = items[0]
		ended = append(ended, items[0])
	}
	after := explain(ctx, cl, c.topic, ended, true)
	for i := range c.Partitions {
		if p := &c.Partitions[i]; !p.Failed {
			p.end(after[p.Partition])
		}
	}
	return nil
}

// end updates a partition's result after its compaction has ended, with the new explanation e. A partition that seemed
// blocked no longer counts as such if messages were removed, or if the queue or transaction that held it has let go.
func (p *CompactedPartition) end(e settingrules.CompactionExplanation) {
	p.HeldBack = heldBack(e)
	p.hasWork = p.hasWork || p.Records > 0 || p.Blocked && !waitsForClient(e)
	p.Blocked = p.Blocked && !p.hasWork
	if p.Status != protocol.OK {
		p.Failed = true
		p.Reason = reasonFor(p.Status, cmp.Or(e.Failure, e.Refusal))
	}
}

// reasonFor returns the broker's text, or else the general meaning of a code.
func reasonFor(code protocol.Code, text string) string {
	return (&protocol.Error{Code: code, Detail: text}).Text()
}

// waitsForClient reports whether a queue or an open transaction holds compaction back, which only a client can end.
func waitsForClient(e settingrules.CompactionExplanation) bool {
	return e.Holder == settingrules.HeldByQueue || e.Holder == settingrules.HeldByTransaction
}

// heldBack says in words which messages compaction skips and why. It returns "" if compaction skips nothing.
func heldBack(e settingrules.CompactionExplanation) string {
	skipped := fmt.Sprintf("compaction skips the messages from offset %d on", e.Offset)
	switch {
	case e.Refusal != "":
		return "no compaction can start: " + e.Refusal
	case e.Holder == settingrules.HeldByQueue && e.Name == "":
		return skipped + ", because a queue has not finished that message"
	case e.Holder == settingrules.HeldByQueue:
		return fmt.Sprintf("%s, because queue %s has not finished that message", skipped, e.Name)
	case e.Holder == settingrules.HeldByTransaction:
		return fmt.Sprintf("%s, because %s is still open", skipped, activity.TransactionName(e.Name))
	case e.Holder == settingrules.HeldByMinLag:
		return skipped + ", because they are younger than min_compaction_lag"
	case e.Holder == settingrules.HeldByReplica:
		return "compaction skips the segments that a replica has yet to copy"
	case e.Damaged:
		return "compaction skips damaged segments"
	}
	return ""
}

// maxWarned is the number of partitions beyond which Warnings only counts them.
const maxWarned = 16

// Warnings describes what is held back, and the failures of earlier compactions.
func (c *Compaction) Warnings() (list []string) {
	warned := 0
	for _, p := range c.Partitions {
		texts := p.warnings()
		if len(texts) > 0 {
			warned++
		}
		if warned > maxWarned {
			continue
		}
		for _, text := range texts {
			list = append(list, fmt.Sprintf("%s/%d: %s", c.topic, p.Partition, text))
		}
	}
	if warned > maxWarned {
		list = append(list, "there are also warnings for "+display.Count(warned-maxWarned, "other partition"))
	}
	return list
}

// warnings describes an earlier failure and what is held back. A partition that has failed now gets none, because
// Compaction.Err reports it.
func (p *CompactedPartition) warnings() (list []string) {
	if p.Failed {
		return nil
	}
	if earlier := cmp.Or(p.Earlier, p.Reason); earlier != "" {
		list = append(list, "the previous compaction failed: "+earlier)
	}
	if p.HeldBack != "" {
		list = append(list, p.HeldBack)
	}
	return list
}

// Err returns why the request has not done its work, or nil.
func (c *Compaction) Err() error {
	failed := slices.DeleteFunc(slices.Clone(c.Partitions), func(p CompactedPartition) bool { return !p.Failed })
	if len(failed) > 0 {
		format := "%s of %s cannot be compacted now, such as partition %d: %s"
		if c.mode == WaitForCompaction {
			format = "the compaction failed in %s of %s, such as partition %d: %s"
		}
		first := failed[0]
		return &protocol.Error{Code: first.Status, Detail: fmt.Sprintf(format, display.Count(len(failed), "partition"), c.topic, first.Partition, first.Reason)}
	}
	if !c.Blocked {
		return nil
	}
	first := c.Partitions[slices.IndexFunc(c.Partitions, func(p CompactedPartition) bool { return p.Blocked })]
	return &protocol.Error{Code: CompactionBlockedCode, Detail: fmt.Sprintf("nothing in %s can be compacted now: in partition %d, %s", c.topic, first.Partition, first.HeldBack)}
}

// CompactionBlockedCode is the code of a Compaction that is Blocked. No repetition helps until the hold has ended.
const CompactionBlockedCode = protocol.BadRequest
