package activity

import (
	"fmt"
	"time"
)

// OpenTransaction is a producer's transaction at whose first message the readers of a partition wait.
type OpenTransaction struct {
	Topic     string
	Partition uint32
	Offset    uint64
	ID        []byte // the transactional ID, which need not be UTF-8; empty if it is unknown
	Age       time.Duration
	InDoubt   bool // its end was lost, so only an operator can end it
}

// Doubt is a transaction whose end a partition of the topic, or its coordinator, has lost.
type Doubt struct {
	Topic      string  `json:"topic"`
	ID         string  `json:"id,omitzero" doc:"The transactional ID. Absent if the caller may not describe it, or if it was lost."`
	ProducerID string  `json:"producer_id" doc:"In hexadecimal."`
	Epoch      uint32  `json:"epoch"`
	Age        float64 `json:"age_seconds"`
}

// ProducerText formats a producer ID.
func ProducerText(id uint64) string { return fmt.Sprintf("%016x", id) }

// Held is the messages in and behind open transactions, which no queue has yet.
type Held struct {
	Messages uint64
	Age      time.Duration // of the oldest transaction at which readers wait
}

// Add adds those of another partition.
func (h *Held) Add(o Held) {
	h.Messages += o.Messages
	h.Age = max(h.Age, o.Age)
}

// String is a clause for a diagnosis or a prompt.
func (h Held) String() string {
	return fmt.Sprintf("%s behind a transaction that has been open for %s", waiting(h.Messages, "job"), span(h.Age.Seconds()))
}

// entry returns the line of the last minute's account for the jobs behind open transactions. A short wait is part of
// every transaction, so the line is marked as unusual only after promptWait.
func (h Held) entry() Entry {
	unusual := h.Messages > 0 && h.Age >= promptWait
	return Entry{Name: "behind_transaction", Label: "behind a transaction", Count: h.Messages, Unusual: unusual}
}

// Held returns the jobs behind open transactions.
func (f *Figures) Held() Held {
	return Held{f.BehindTransaction, time.Duration(f.TransactionAge * float64(time.Second))}
}

// HideID removes the transactional ID unless named accepts it. t may be nil.
func (t *OpenTransaction) HideID(named func(id string) bool) {
	if t != nil && !named(string(t.ID)) {
		t.ID = nil
	}
}

// TransactionName names a transaction by its transactional ID, which is empty if it is unknown or hidden.
func TransactionName(id string) string {
	if id == "" {
		return "a transaction"
	}
	return fmt.Sprintf("the transaction of %q", id)
}

// String is a clause for a diagnosis or a notice.
func (t *OpenTransaction) String() string {
	name, doubt := TransactionName(string(t.ID)), ""
	if t.InDoubt {
		doubt = " and is in doubt after a loss of records, so an operator must end it"
	}
	return fmt.Sprintf("readers of %s/%d wait at offset %d for %s, which has been open for %s%s", t.Topic, t.Partition, t.Offset, name, span(t.Age.Seconds()), doubt)
}

// older returns the older of two transactions, either of which may be nil.
func older(a, b *OpenTransaction) *OpenTransaction {
	if a == nil || b != nil && b.Age > a.Age {
		return b
	}
	return a
}
