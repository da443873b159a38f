// Package cancelledflow tells whether a dead letter is a step of a cancelled flow. The answer only serves to inform users:
// the broker never delivers the copy of such a letter.
package cancelledflow

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/message/deadheader"
	"github.com/millrace-mq/millrace/internal/message/flow"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/internal/message/wirecall"
	"github.com/millrace-mq/millrace/protocol"
)

// timeout bounds the wait for a partition, because dead letters can be listed while their source is down.
const timeout = 3 * time.Second

type source struct {
	topic, queue string
	partition    uint32
}

// Checker serves one listing or redrive. It is not safe for concurrent use.
type Checker struct {
	broker wirecall.Asker
	failed map[source]bool // these are not asked again
}

// New returns a Checker.
func New(b wirecall.Asker) *Checker { return &Checker{broker: b, failed: make(map[source]bool)} }

// Step reports whether the message that died at origin in a queue belongs to a cancelled flow. It is false if the broker
// does not tell, for example to a user who may not read the queue.
func (c *Checker) Step(ctx context.Context, origin protocol.Address, queue string, headers protocol.Headers) bool {
	from := source{origin.Topic, queue, origin.Partition}
	if !flow.IsStep(headers) || c.failed[from] {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var report jobwire.Report
	job := jobwire.Selection{Partition: origin.Partition, Name: queue, Offsets: []uint64{origin.Offset}}
	if err := c.broker.Ask(ctx, protocol.OpMessageInspect, origin.Topic, &job, &report); err != nil || len(report.Items) != 1 {
		c.failed[from] = true
		return false
	}
	return strings.HasPrefix(report.Items[0].Error, jobwire.ReasonCancelled)
}

// Letter is Step for the headers of a dead letter.
func (c *Checker) Letter(ctx context.Context, headers protocol.Headers) bool {
	facts, own := deadheader.Split(headers)
	text := func(name string) string {
		value, _ := facts.Get(name)
		return string(value)
	}
	partition, partitionErr := strconv.ParseUint(text(deadheader.OriginPartition), 10, 32)
	offset, offsetErr := strconv.ParseUint(text(deadheader.OriginOffset), 10, 64)
	if partitionErr != nil || offsetErr != nil {
		return false
	}
	origin := protocol.Address{Topic: text(deadheader.OriginTopic), Partition: uint32(partition), Offset: offset}
	return c.Step(ctx, origin, text(deadheader.Subscription), own)
}
