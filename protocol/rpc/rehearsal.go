package rpc

// Rehearsal is PREFLIGHT for one of several requests that a client plans to send; a refusal is the one that the request
// would get. It also checks the limits that the requests reach only together, whether the leaders let a TOPIC_ALTER
// move keys, and whether a USER_PUT or an adding RULE_CHANGE would lock out the caller's certificate. It reserves
// nothing.
//
//wire:message name=Rehearsal,label=REHEARSE
type Rehearsal struct {
	Request Preflight
	Total   Growth `wire:"prefix=total"` // of this request and the earlier ones; zero if this one adds nothing
	InTopic Growth `wire:"prefix=topic"` // the part of that in the topic of the key
}

// Growth is what requests add to a broker.
type Growth struct {
	Topics      uint32 // new topics
	Partitions  uint32 // new partitions
	Queues      uint32 // new queues, counted once for each partition
	SchemaBytes uint32 // by which the stored versions of schemas grow
}

// Plus returns the sum of two growths.
func (g Growth) Plus(more Growth) Growth {
	return Growth{
		Topics:      g.Topics + more.Topics,
		Partitions:  g.Partitions + more.Partitions,
		Queues:      g.Queues + more.Queues,
		SchemaBytes: g.SchemaBytes + more.SchemaBytes,
	}
}
