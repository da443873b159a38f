package kafka

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
)

// grants are the partitions that a group's coordinator has given to a member, each with its owner epoch. The epoch
// changes with each new owner, so that the broker can refuse the commits of a former one.
type grants map[partitionName]uint32

// noEpoch marks a partition that a client reads under an unknown epoch. No owner has it.
const noEpoch = 0

// noGeneration is the generation of a client whose assignment is not the coordinator's. No checksum has it.
const noGeneration = -1

func (g grants) sorted() []partitionName {
	return slices.SortedFunc(maps.Keys(g), func(a, b partitionName) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.partition, b.partition))
	})
}

// generation is Kafka's generation of a member with these grants. Because it is a checksum, a gateway that has never seen
// the member can tell whether the client's assignment is the coordinator's.
func (g grants) generation() int32 {
	var b []byte
	for _, p := range g.sorted() {
		b = binary.BigEndian.AppendUint64(append(b, p.topic...), uint64(p.partition)<<32|uint64(g[p]))
	}
	return int32(xxhash.Sum64(b)>>33) | 1
}

// take removes and returns as many of the grants as fit in one request to the broker, which limits both the partitions
// and the topics of a request. A caller with more grants calls it again for the next request.
func (g grants) take() (list []protocol.GroupHeld) {
	for i, p := range g.sorted() {
		another := len(list) == 0 || list[len(list)-1].Topic != p.topic
		if i >= protocol.MaxGroupHeld || another && len(list) == protocol.MaxGroupTopics {
			break
		}
		if another {
			list = append(list, protocol.GroupHeld{Topic: p.topic})
		}
		last := &list[len(list)-1]
		last.Items = append(last.Items, protocol.GroupPartition{Partition: uint32(p.partition), Epoch: g[p]})
		delete(g, p)
	}
	return list
}

// encode returns the grants as an assignment of Kafka's consumer protocol.
func (g grants) encode() []byte {
	a := kmsg.ConsumerMemberAssignment{UserData: []byte{}} // KafkaJS cannot read null here
	for _, p := range g.sorted() {
		if len(a.Topics) == 0 || a.Topics[len(a.Topics)-1].Topic != p.topic {
			a.Topics = append(a.Topics, kmsg.ConsumerMemberAssignmentTopic{Topic: p.topic})
		}
		last := &a.Topics[len(a.Topics)-1]
		last.Partitions = append(last.Partitions, p.partition)
	}
	return a.AppendTo(nil)
}

// topics returns the sorted names of the grants' topics.
func (g grants) topics() (names []string) {
	for _, p := range g.sorted() {
		names = append(names, p.topic)
	}
	return slices.Compact(names)
}

// assignment tracks the difference between what the coordinator has granted to a member and what the member's Kafka
// client reads. The coordinator changes grants at any time, but the client learns of that only when it joins again, or
// from a heartbeat of the consumer protocol. So a partition is released only once the client has stopped reading it.
// The type does no I/O.
type assignment struct {
	owned   grants                 // granted, and neither lost nor released
	revoked map[partitionName]bool // those of owned that the coordinator wants back, or that are spent
	reading grants                 // what the client may be reading, under the epochs at which it began

	// A client that gives up a partition as it joins reads it again from the committed offset. It then needs a new epoch, so
	// that a transaction cannot commit what the client had read before.
	renews   bool   // the client has joined at this gateway, which then asks for such epochs
	spent    grants // the epochs under which the client has given up partitions in that way
	informed bool   // a push has arrived

	// At its last join, the client kept partitions that reading lacks, such as those that another gateway gave it.
	readsUnknown bool

	offered    grants // what the last JoinGroup gave to the client; nil = it must join
	generation int32  // of the client

	// of the consumer protocol
	epochs    epochs
	givenAs   map[partitionName][16]byte // the topic ID under which the client was given each partition of reading
	confirmed bool                       // the client has listed exactly the offered partitions
}

func newAssignment() assignment {
	return assignment{owned: grants{}, revoked: map[partitionName]bool{}, reading: grants{}, spent: grants{}}
}

// apply updates the grants from a push of the coordinator, which lists the partitions that were lost, revoked and
// assigned. A loss or revocation under an epoch that the member does not own is ignored.
func (a *assignment) apply(push *protocol.GroupPush) {
	each := func(list []protocol.GroupHeld, do func(partitionName)) {
		for _, t := range list {
			for _, it := range t.Items {
				if p := (partitionName{t.Topic, int32(it.Partition)}); a.owned[p] == it.Epoch {
					do(p)
				}
			}
		}
	}
	each(push.Lost, func(p partitionName) {
		// The epoch is forgotten, because a topic that is created again may repeat it.
		if _, ok := a.reading[p]; ok {
			a.reading[p] = noEpoch
		}
		a.forget(p)
	})
	each(push.Revoke, func(p partitionName) { a.revoked[p] = true })
	for _, t := range push.Assign {
		for _, it := range t.Items {
			if p := (partitionName{t.Topic, int32(it.Partition)}); a.owned[p] != it.Epoch {
				a.owned[p] = it.Epoch
				delete(a.revoked, p)
				a.receive(p)
			}
		}
	}
	// receive distrusts the grants of the first push, which the client may have read through another gateway.
	a.informed = true
}

// receive handles a new grant of a partition. If the client may already have read under the grant's epoch, the
// partition is given back to get a fresh one (see renews).
func (a *assignment) receive(p partitionName) {
	// The first push has what the member owned before, which its client may have read through another gateway.
	if !a.informed || a.spent[p] == a.owned[p] {
		a.spend(p)
		return
	}
	delete(a.spent, p)
}

// spend marks the epoch of a partition as used and the partition as revoked, so that it is released and the coordinator
// grants it again under a new epoch.
func (a *assignment) spend(p partitionName) {
	if epoch, owns := a.owned[p]; owns && a.renews {
		a.spent[p], a.revoked[p] = epoch, true
	}
}

// forget drops a partition from those that the member owns, together with any pending revocation of it. It does not
// change what the client is known to be reading.
func (a *assignment) forget(p partitionName) {
	delete(a.owned, p)
	delete(a.revoked, p)
}

// release forgets the partitions that the coordinator wants back and that the client has stopped reading. It returns
// them for a GROUP_RELEASED request, after which the coordinator can give them to another member. Those that do not fit
// in one request stay for the next call.
func (a *assignment) release() []protocol.GroupHeld {
	// While the client joins, it is not known yet whether it reads these partitions, so none is released.
	if joining := a.offered == nil; joining && a.readsUnknown {
		return nil
	}
	free := grants{}
	for p := range a.revoked {
		if _, ok := a.reading[p]; !ok {
			free[p] = a.owned[p]
		}
	}
	list := free.take()
	for _, t := range list {
		for _, it := range t.Items {
			a.forget(partitionName{t.Topic, int32(it.Partition)})
		}
	}
	return list
}

// rejoin starts a join in which the client goes on reading the partitions in kept. The others that it was reading need
// new epochs.
func (a *assignment) rejoin(kept []kmsg.ConsumerMemberMetadataOwnedPartition) {
	before := a.reading
	a.renews = true
	a.report(kept)
	for p := range before {
		if _, reads := a.reading[p]; !reads {
			a.spend(p)
		}
	}
}

// report records the partitions that a joining client says it goes on reading. Only a client with a cooperative
// assignor keeps any; an eager one gives up all before it joins. Partitions that were never granted are noted only in
// readsUnknown, so that a client cannot fill the gateway's memory with a long list.
func (a *assignment) report(kept []kmsg.ConsumerMemberMetadataOwnedPartition) {
	reading := grants{}
	a.readsUnknown = false
	for _, t := range kept {
		for _, n := range t.Partitions {
			p := partitionName{t.Topic, n}
			if began, reads := a.reading[p]; reads || a.owned[p] != noEpoch {
				reading[p] = began
			} else {
				a.readsUnknown = true
			}
		}
	}
	// A nil offered marks the client as joining, until offer decides what it gets.
	a.reading, a.offered = reading, nil
}

// offer decides which partitions a joining client gets: those that the member owns in the subscribed topics, unless
// they are revoked. A partition that the client reads under another epoch is left out, so that the client stops, joins
// again, and starts from the committed offset.
func (a *assignment) offer(topics []string) {
	a.offered = grants{}
	for p, epoch := range a.owned {
		began, reads := a.reading[p]
		_, subscribed := slices.BinarySearch(topics, p.topic)
		if !a.revoked[p] && (!reads || began == epoch) && subscribed {
			a.offered[p], a.reading[p] = epoch, epoch
		}
	}
	a.generation = a.offered.generation()
}

// converged reports whether the client reads exactly what the member is to own.
func (a *assignment) converged() bool {
	return a.offered != nil && len(a.revoked) == 0 && maps.Equal(a.reading, a.owned) && maps.Equal(a.offered, a.owned)
}
