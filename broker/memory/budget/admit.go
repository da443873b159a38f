package budget

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// OverdraftFloor is how much of a kind a partition may always hold, so that every queue and producer makes progress.
const OverdraftFloor = 64 << 10

// isStructure reports whether a kind is the partitions, queues or groups of a topic, rather than state of its messages.
func (k Kind) isStructure() bool { return k == Groups || k == Queues || k == Partitions }

// held returns the bytes that count against the topic's allowance for a kind. The state of messages does not count against
// that of its structure, so a topic that its messages have filled can still get the consumers that drain it.
func (t *topic) held(kind Kind) int64 {
	if kind.isStructure() {
		return t.byKind[Groups].Load() + t.byKind[Queues].Load() + t.byKind[Partitions].Load()
	}
	return t.used.Load()
}

// allowance returns the most that a topic may hold before it is refused more state of a kind. held is what it holds
// now, and free what the node has free. A topic gets three quarters of what the rest of the node leaves, so that it
// cannot take everything, or seven eighths for its partitions, queues and groups.
func allowance(kind Kind, held, free int64) int64 {
	left := max(0, min(free, Unlimited-held)+held) // by the rest of the node
	if kind.isStructure() {
		return left / 8 * 7
	}
	return left / 4 * 3
}

// SetFollowersFree tells a leader's account the least Free among the nodes that follow its partition. They reserve what
// the partition holds, so it may not outgrow their budgets either.
func (a *Account) SetFollowersFree(free int64) { a.followersFree.Store(free) }

// share returns how much the account's topic holds, and the most that it may hold for a request of that kind. The node
// or follower with the least free memory decides. Kinds whose refusal would fail a publish get at least guaranteedRoom,
// so that consumers' state cannot lock publishers out.
func (a *Account) share(kind Kind) (held, allowed int64) {
	held = a.topic.held(kind)
	allowed = allowance(kind, held, min(a.budget.Free(), a.followersFree.Load()))
	if kind.refusesPublishes() {
		if room := a.guaranteedRoom(); room > max(0, allowed-held) {
			allowed = held + room
		}
	}
	return held, allowed
}

// Room returns by how many bytes the state of the account's messages may grow now, and never less than 0. Memory that
// Expect has reserved for this account counts as free, since the account is meant to grow into it.
func (a *Account) Room() int64 {
	awaited := a.awaited.Load() // it is kept free for this account
	held := a.topic.used.Load() - awaited
	free := min(a.budget.Free()+awaited, a.followersFree.Load())
	return max(0, allowance(Keys, held, free)-held)
}

// BacklogRoom returns by how many bytes the keys and priorities of the account's topic may grow now. Together they
// leave a quarter of their room, or a long backlog would get the topic's IDs and delays refused.
func (a *Account) BacklogRoom() int64 {
	total := a.topic.byKind[Keys].Load() + a.topic.byKind[Priorities].Load() - a.awaitedBacklog()
	allowed := (total/4 + a.Room()/4) * 3
	return max(0, allowed-total)
}

// awaitedBacklog returns the memory that is kept free for the keys and priorities that the account is loading.
func (a *Account) awaitedBacklog() int64 {
	if a.awaited.Load() == 0 {
		return 0
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.missing(Keys) + a.missing(Priorities)
}

// Fits reports whether Admit would accept more bytes of a kind.
func (a *Account) Fits(kind Kind, bytes int64) bool {
	held, allowed := a.share(kind)
	return bytes <= 0 || bytes <= allowed-held
}

// Admit returns a QUOTA error, with the remedy, unless there is room for more bytes of a kind. It reserves nothing: the
// caller reports the new size once the state has grown. A request that adds nothing is always admitted.
func (a *Account) Admit(kind Kind, bytes int64) error {
	held, allowed := a.share(kind)
	return a.budget.admit(kind, a.topic.name, bytes, held, allowed)
}

// FitsNewTopic reports whether Admit would accept the partitions of a new topic.
func (b *Budget) FitsNewTopic(bytes int64) bool { return bytes <= allowance(Partitions, 0, b.Free()) }

// Admit is Account.Admit for a whole topic. A topic that does not exist yet has the ID NoTopic.
func (b *Budget) Admit(topicID uint64, name string, kind Kind, bytes int64) error {
	held := b.heldBy(topicID, kind)
	return b.admit(kind, name, bytes, held, allowance(kind, held, b.Free()))
}

// Foresee returns what Admit would, once other topics have grown by the bytes elsewhere. It counts no refusal.
func (b *Budget) Foresee(topicID uint64, name string, kind Kind, bytes, elsewhere int64) error {
	held := b.heldBy(topicID, kind)
	return checkFit(kind, name, bytes, held, allowance(kind, held, b.Free()-elsewhere))
}

func (b *Budget) heldBy(topicID uint64, kind Kind) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t := b.topics[topicID]; t != nil && topicID != NoTopic {
		return t.held(kind)
	}
	return 0
}

// admit is checkFit that counts a refusal.
func (b *Budget) admit(kind Kind, topic string, bytes, held, allowed int64) error {
	err := checkFit(kind, topic, bytes, held, allowed)
	if err != nil {
		b.NoteRefusal(kind)
	}
	return err
}

// checkFit returns nil if bytes more fit between what the topic holds and what it is allowed, and otherwise a QUOTA
// error with both numbers.
func checkFit(kind Kind, topic string, bytes, held, allowed int64) error {
	if bytes <= 0 || bytes <= allowed-held {
		return nil
	}
	err := Refusal(kind, topic)
	if kind.isStructure() {
		err.Detail += "; bytes of the topic's partitions, queues and groups"
	} else {
		err.Detail += "; bytes of the topic's state"
	}
	err.Actual, err.Limit = uint64(held+bytes), uint64(max(1, allowed)) // a limit of 0 would not be shown
	return err
}

// Refusal returns the error for state of a kind that does not fit.
func Refusal(kind Kind, topic string) *protocol.Error {
	return &protocol.Error{Code: protocol.Quota, Setting: Setting,
		Detail: fmt.Sprintf("the broker's memory budget (%s) has no room for more %s in topic %s", Setting, kind.Noun(), topic),
		Hint:   "nothing was stored; " + kind.Remedy() + ", or give the broker more memory; millrace health names the largest users"}
}

// NoteRefusal counts that state of a kind was refused, and records when, for Refusals and RefusedWithin. Admit calls it
// itself, so only a caller that refuses on its own needs to.
func (b *Budget) NoteRefusal(kind Kind) {
	b.refusals[kind].Add(1)
	if b.Clock != nil {
		b.refusedAt.Store(b.Clock())
	}
}

// RefusedWithin reports whether state was refused within a time before now.
func (b *Budget) RefusedWithin(d time.Duration) bool {
	at := b.refusedAt.Load()
	return at != 0 && time.Duration(b.Clock()-at) < d
}

// Overdrawn reports whether state of a kind that is never refused has to stop growing in this partition. That is so
// when the topic has no room, and the kind takes more than a quarter of the node's budget.
func (a *Account) Overdrawn(kind Kind) bool {
	return a.Bytes(kind) > OverdraftFloor && a.budget.Bytes(kind) > a.budget.Limit()/4 && a.Room() == 0
}

// HalfOverdrawn is the early warning for Overdrawn: it reports whether an owner that holds so many bytes of a kind
// should start to free them. That is so when both its bytes and those of the whole kind exceed half of the limits of
// Overdrawn.
func (a *Account) HalfOverdrawn(kind Kind, held int64) bool {
	return held > OverdraftFloor/2 && a.budget.Bytes(kind) > a.budget.Limit()/8
}

// publishersShare divides the budget into the part that publishers can use whatever readers hold. The state can exceed
// the budget by that much.
const publishersShare = 4

// ofReaders lists the kinds that grow with the queues and groups of readers.
var ofReaders = [...]Kind{Keys, Priorities, Leases, Groups, JobIndexes, Queues}

// refusesPublishes reports whether a lack of room for the kind refuses publishers.
func (k Kind) refusesPublishes() bool {
	return k == IDs || k == Delays || k == Schedules || k == TransactionalIDs
}

// guaranteedRoom returns by how much the topic may grow for publishes, however much memory consumers hold. It applies
// the usual allowance to the publishers' share of the budget, and leaves out the state of queues and groups. The result
// can be negative.
func (a *Account) guaranteedRoom() int64 {
	held, readers := a.topic.used.Load(), int64(0)
	for _, kind := range ofReaders {
		held -= a.topic.byKind[kind].Load()
		readers += a.budget.Bytes(kind)
	}
	limit := a.budget.Limit()
	free := min(a.budget.Free(), a.followersFree.Load()) - (limit - limit/publishersShare) + readers
	return allowance(IDs, held, free) - held
}
