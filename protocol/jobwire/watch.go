package jobwire

import "time"

const (
	// MaxHold is the longest time for which the broker holds a JOB_WATCH. The next one checks rights and leaders again.
	MaxHold = 5 * time.Second
	// MaxChanges is the number of changes that a queue remembers. They fit one response.
	MaxChanges = 2048
)

// Watch waits until some job of a queue of the topic in the key ends.
//
//wire:message name=JobWatch,label=JOB_WATCH
type Watch struct {
	Queue
	Cursor     uint64 // from the previous response; 0 = none
	HoldMillis uint32 // the longest wait; the broker allows at most 5 s
}

// ChangeKind says what happened to the jobs of a Change.
type ChangeKind uint8

// The kinds of change. The first two may not be committed, so they only say when to look a job up.
const (
	OffsetsEnded   ChangeKind = iota + 1
	TicketsEnded              // fired, moved or cancelled
	OffsetsRemoved            // by retention or a trim
)

// Change is about the offsets or tickets [From, To).
type Change struct {
	Kind ChangeKind // 1 = offsets ended, 2 = tickets fired, moved or were cancelled, 3 = offsets were removed
	From uint64
	To   uint64 // exclusive
}

// Changes says which jobs to look up again.
//
//wire:message name=JobChanges,label=JOB_WATCH reply
type Changes struct {
	Cursor uint64
	Missed bool     // the request's cursor is too old or from another leader, so any job may have ended
	List   []Change `wire:"max=MaxChanges"` // at most 2,048
}
