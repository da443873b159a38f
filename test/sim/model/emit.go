package model

import (
	"slices"
	"time"
)

// The types of the events in an EventTopic.
const (
	Placed  = "placed"  // from publishers; a handler answers it with Shipped
	Shipped = "shipped" // from handlers
	Stray   = "stray"   // from publishers; no filter names it
)

// Order is one event of a publisher, and those that its handler has emitted.
type Order struct {
	Call
	Type     string
	Unwanted bool // it was refused because no queue wants it
	Atomic   bool // its handler emits with its ack

	Stored, ShippedStored int // copies in the log, of the order and of its handler's events
}

// EventRun is one start of a handler.
type EventRun struct {
	Queue, Type string
	Order, Part int // Part numbers the Shipped events of an order
	Attempt     int
	At          time.Duration
}

// EventTopic is the history of a topic with max_backlog whose handlers publish to it.
type EventTopic struct {
	Limit        int // the sum of the partitions' shares
	Parts        int // events that a handler emits
	RequireMatch bool
	Wants        map[string][]string // the types of each queue; nil = it has no filter

	Orders []*Order
	Runs   []EventRun

	MostWaiting int // confirmed Placed events whose handler had not started, at any time
}

func (h *EventTopic) wants(queue, eventType string) bool {
	return h.Wants[queue] == nil || slices.Contains(h.Wants[queue], eventType)
}

// Check requires that handlers can emit events, which reach the queues that want them and no other.
func (h *EventTopic) Check(c Conditions) (v Verdict) {
	ran := map[EventRun]bool{}
	for _, r := range h.Runs {
		ran[EventRun{Queue: r.Queue, Type: r.Type, Order: r.Order, Part: r.Part}] = true
		v.Require(h.wants(r.Queue, r.Type), "emit/other", "queue %s has got the %s event of order %d", r.Queue, r.Type, r.Order)
		v.Require(r.Attempt == 1 || !c.Calm(r.At), "emit/attempt", "the %s event of order %d has lost an attempt in %s", r.Type, r.Order, r.Queue)
	}
	v.Require(h.MostWaiting <= h.Limit, "emit/throttled", "publishers have stored %d waiting events, and the limit is %d", h.MostWaiting, h.Limit)
	for number, o := range h.Orders {
		h.checkDestination(&v, number, o)
		if o.Type != Placed || o.Stored == 0 {
			continue
		}
		v.Require(!o.Atomic || o.ShippedStored == o.Stored*h.Parts, "emit/once", "order %d has %d events instead of %d", number, o.ShippedStored, h.Parts)
		for queue := range h.Wants {
			for part := 0; part < h.Parts && h.wants(queue, Shipped); part++ {
				got := ran[EventRun{Queue: queue, Type: Shipped, Order: number, Part: part}]
				v.Require(got, "emit/reach", "queue %s has not got event %d of order %d", queue, part, number)
			}
		}
	}
	return v
}

// checkDestination requires that require_match refuses exactly the events that no queue wants.
func (h *EventTopic) checkDestination(v *Verdict, number int, o *Order) {
	accepted := !h.RequireMatch
	for queue := range h.Wants {
		accepted = accepted || h.wants(queue, o.Type)
	}
	v.Require(accepted || o.Stored == 0, "emit/destination", "order %d is stored, although no queue wants it", number)
	v.Require(!accepted || !o.Unwanted, "emit/destination", "order %d was refused, although a queue wants it", number)
}
