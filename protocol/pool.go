package protocol

import "fmt"

// PoolSubscribe is QueueSubscribe for a consumer that shares one pool of credit among its partitions. The broker keeps
// no standing credit for it: each CREDIT is a request, answered by the runs that it leased and then a PoolStatus. The
// broker gives back, without counting the attempt, all that it leased to the consumer from lease and offset on, and
// ends the consumer's pool subscriptions with lower numbers, on whatever connection they are.
//
// Lease and Offset name the first message after the last one that the consumer started in this partition, and are 0 if
// it started none.
//
// With QueueDetached, the consumer's other pool subscriptions end whatever their numbers, and
// CreditPrefetch does not hold back a first delivery.
//
//wire:message label=POOL_SUBSCRIBE
type PoolSubscribe struct {
	QueueSubscribe `wire:"name=queuesubscribe"` // with credit 0 and no flag but noCreate
	Lease          uint64                       // of the last message that the consumer started in this partition; 0 = none
	Offset         uint64                       // after that message
}

// Check refuses an invalid request.
//
// Errors: BadRequest, and those of QueueSubscribe.Check.
func (m *PoolSubscribe) Check() error {
	if m.Credit != 0 || m.Flags&QueueAscending != 0 {
		return &Error{Code: BadRequest, Detail: fmt.Sprintf("POOL_SUBSCRIBE takes neither credit nor the flag ascending: credit %d, flags 0x%04x", m.Credit, m.Flags)}
	}
	return m.QueueSubscribe.Check()
}

// Bits of the flags of a CREDIT. They are defined for pool subscriptions only.
const (
	CreditPrefetch uint32 = 1 << (iota + 8) // the messages may wait for a worker: lease none on its last attempt
	CreditWait                              // do not answer while nothing is ready
	CreditWatch                             // after the answer, send a PoolStatus when a higher lane becomes ready
	CreditCancel                            // not a request: answer one that waits, and pass the turn to another consumer
	CreditSuspect                           // a message may be leased for its last attempt after a lost lease; see also QueueBatches

	// CreditSkip<<lane excludes that lane.
	CreditSkip uint32 = 1 << 16

	// CreditKnown is all of these flags.
	CreditKnown = CreditPrefetch | CreditWait | CreditWatch | CreditCancel | CreditSuspect | (CreditSkip<<Lanes - CreditSkip)
)

// SetCreditFlags sets the flags of a CREDIT.
func (h *Header) SetCreditFlags(flags uint32) { h.put32(5, flags) }

// PutStatus makes h the header of a DELIVER without a run whose payload is a PoolStatus.
func (h *Header) PutStatus(sub uint32) {
	h.PutDeliver(sub, DeliverStatus, 0, 0, 0)
	h.sizes(1 + 4*int(Lanes))
}

// Bits of PoolStatus.Flags.
const (
	PoolAnswer      uint8 = 1 << iota // it ends a request; credit that was not used is void
	PoolLastAttempt                   // the request met a message on its last attempt, or near it
	PoolStrict                        // the subscription has strict lanes
	PoolTurn                          // other consumers were not notified: send a request or CreditCancel
	PoolSuspect                       // the request met a message that needs CreditSuspect
	PoolFair                          // each count has the waiting keys in its high 16 bits, and the messages in its low 16
)

// PoolStatus tells a pool subscription how many messages of each priority it could lease, the highest first. The numbers
// are hints: other consumers may take the messages first. It is the payload of a DELIVER with the flag status.
//
//wire:message label=pool status
type PoolStatus struct {
	Flags uint8         `wire:"name=poolFlags,means=pool flags"`
	Ready [Lanes]uint32 `wire:"item=critical high normal low background"`
}
