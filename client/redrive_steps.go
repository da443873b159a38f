package client

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// partition redrives the letters of a partition that were ready at the start. The callback of a flow's batch waits for
// the batch's parts, so it must not be redriven before them. Callbacks are therefore postponed to a second scan.
func (r *redrive) partition(ctx context.Context, part *protocol.SubscriptionPartition) error {
	r.postponed, r.secondScan = nil, false
	if err := r.pages(ctx, part, part.Floor); err != nil || len(r.postponed) == 0 {
		return err
	}
	r.secondScan = true
	return r.pages(ctx, part, r.postponed[0])
}

// inThisScan reports whether the current scan handles a ready letter. The first scan handles all letters but callbacks,
// whose offsets it records for the second.
func (r *redrive) inThisScan(letter *Record) bool {
	if r.secondScan {
		_, postponed := slices.BinarySearch(r.postponed, letter.Offset)
		return postponed
	}
	_, isCallback := letter.Headers.Get(flow.HeaderBatch)
	if !isCallback || r.drop || !r.ascending || !r.returnsToFlow(letter) {
		return true
	}
	r.postponed = append(r.postponed, letter.Offset)
	return false
}

// returnsToFlow reports whether a letter is a step of a flow, and goes back to the topic in which it died.
func (r *redrive) returnsToFlow(letter *Record) bool {
	return flow.IsStep(letter.Headers) && r.returnsToOrigin(letter)
}

// returnsToOrigin reports whether a letter goes back to the topic in which it died.
func (r *redrive) returnsToOrigin(letter *Record) bool {
	origin, _ := letter.Headers.Get(jobwire.HeaderOriginTopic)
	return r.o.Into == "" || r.o.Into == string(origin)
}
