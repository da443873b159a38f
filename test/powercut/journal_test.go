package powercut

import (
	"maps"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// kind says what a fact is about.
type kind uint8

const (
	factSent       kind = iota // value may be in topic from now on
	factRefused                // value is not there: the broker said that nothing happened
	factWritten                // value is at offset, as far as a killed process goes
	factDurable                // value is at offset, also after a power cut
	factDelayed                // value waits for its time, durably: it fires once, not before due
	factCalling                // a client cancels value
	factCalledOff              // value never fires
	factSettling               // a client acks offset, or declares it dead
	factAcked                  // offset is acked, durably
	factDead                   // offset is to become a dead letter, durably
	factCommitted              // the group's position in topic is offset, durably
	factQueueStart             // the subscription is about to be created at the offset
	factQueue                  // the subscription is there
	factMade                   // topic is there
	factDeleting               // topic may be gone
	factDeleted                // topic is gone
	factKept                   // what lies below offset was removed by nobody yet
)

// fact is one thing that the clients of a world know.
type fact struct {
	kind   kind
	topic  string
	offset uint64
	value  string
	key    string
	due    int64
}

// image is what a power cut leaves, and what was known when it came.
type image struct {
	disk *vfs.Mem
	cut  int   // facts
	now  int64 // ns since 1970
	note string
}

// journal is what the clients of a world were told, in the order in which they were. An operation
// is noted before it begins, as something that may happen, and its answer afterwards.
type journal struct {
	mu     sync.Mutex // images are taken by any goroutine that uses the disk
	facts  []fact
	images []image
}

func (j *journal) note(f fact) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.facts = append(j.facts, f)
}

// take hands over the images that there are.
func (j *journal) take() []image {
	j.mu.Lock()
	defer j.mu.Unlock()
	list := j.images
	j.images = nil
	return list
}

// delay is a message that waits for its time.
type delay struct {
	due       int64
	calling   bool
	calledOff bool
}

// version is one message of a key.
type version struct {
	offset    uint64
	tombstone bool
}

// known is a prefix of a journal, digested.
type known struct {
	facts      int
	sent       map[string]map[string]bool // values by topic
	values     map[string]string          // all that were sent, each by itself: see text
	refused    map[string]bool
	written    map[string][]string // values by topic and offset
	durable    map[string]uint64   // the durable end, by topic
	at         map[string]map[uint64]string
	delays     map[string]*delay
	settling   map[uint64]bool
	acked      map[uint64]bool
	dead       map[uint64]bool
	committed  map[string]uint64
	queue      bool
	queueStart uint64 // retention may have removed messages before the queue was created
	topics     map[string]kind
	latest     map[string]version // of each key of the table
}

func newKnown() *known {
	return &known{sent: map[string]map[string]bool{}, refused: map[string]bool{}, written: map[string][]string{}, durable: map[string]uint64{},
		at: map[string]map[uint64]string{}, delays: map[string]*delay{}, settling: map[uint64]bool{}, acked: map[uint64]bool{}, dead: map[uint64]bool{},
		committed: map[string]uint64{}, topics: map[string]kind{}, latest: map[string]version{}, values: map[string]string{}}
}

// advance digests the facts up to cut.
func (k *known) advance(j *journal, cut int) {
	j.mu.Lock()
	facts := j.facts[:cut]
	j.mu.Unlock()
	for _, f := range facts[k.facts:] {
		k.learn(f)
	}
	k.facts = max(k.facts, cut)
}

func (k *known) learn(f fact) {
	switch f.kind {
	case factSent:
		if k.sent[f.topic] == nil {
			k.sent[f.topic] = map[string]bool{}
		}
		k.sent[f.topic][f.value] = true
		k.values[f.value] = f.value
		if f.due > 0 && k.delays[f.value] == nil {
			k.delays[f.value] = &delay{due: f.due, calling: true} // until it is answered it may be there or not
		}
	case factRefused:
		k.refused[f.value] = true
	case factWritten:
		k.place(f)
	case factDurable:
		k.place(f)
		k.durable[f.topic] = max(k.durable[f.topic], f.offset+1)
		if f.key != "" {
			k.latest[f.key] = version{f.offset, f.value == ""}
		}
	case factDelayed:
		k.delays[f.value] = &delay{due: f.due}
	case factCalling:
		k.delays[f.value].calling = true
	case factCalledOff:
		k.delays[f.value].calledOff = true
	case factSettling:
		k.settling[f.offset] = true
	case factAcked:
		k.acked[f.offset] = true
	case factDead:
		k.dead[f.offset] = true
	case factCommitted:
		k.committed[f.topic+"/"+f.key] = f.offset
	case factQueueStart:
		if !k.queue { // one that was acknowledged must keep its start
			k.queueStart = f.offset
		}
	case factQueue:
		k.queue = true
	case factMade, factDeleting, factDeleted:
		k.topics[f.topic] = f.kind
	}
}

func (k *known) place(f fact) {
	if k.at[f.topic] == nil {
		k.at[f.topic] = map[uint64]string{}
	}
	k.at[f.topic][f.offset] = f.value
}

// text is string(b), without a copy where that was sent.
func (k *known) text(b []byte) string {
	if s, ok := k.values[string(b)]; ok {
		return s
	}
	return string(b)
}

// offsets lists the offsets of a topic whose values are known, in order.
func (k *known) offsets(topic string) []uint64 { return slices.Sorted(maps.Keys(k.at[topic])) }
