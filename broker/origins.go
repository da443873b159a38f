package broker

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The origins of a topic are the topics whose messages it has received as dead letters, directly or through other dead-
// letter topics, and the topic of which it is a restored copy. Access control needs them, because a deny on a topic
// holds for its dead letters. They are saved in the TOPIC file before the first letter is written and stay until the
// topic is deleted: letters outlive the subscription and the topic that they come from. That T is an origin of T.dlq
// follows from the name and is not recorded. The list also stores relayMark, which is not a topic.

const (
	maxOrigins = 10_000 // of one topic; more are replaced by anyOrigin
	anyOrigin  = "*"
)

// originWatch orders changes of origins and their publication.
type originWatch struct {
	mu   sync.Mutex                // taken before the broker's admin lock
	tell func(map[string][]string) // guarded by mu; may be nil

	namesakes map[string]bool // guarded by mu; the topics for which tell was given a namesake
}

// WatchOrigins calls f with the topics whose dead letters each topic holds, now and after every change; "*" stands for
// any topic. No letter of a new origin is written before f returns. f replaces an earlier one and must not change
// its argument.
func (b *Broker) WatchOrigins(f func(origins map[string][]string)) {
	b.origins.mu.Lock()
	defer b.origins.mu.Unlock()
	b.origins.tell = f
	b.publishOrigins()
}

// publishOrigins gives the function of WatchOrigins the current origins of all topics, so that access control applies
// their rules to the dead letters. origins.mu is held, and admin is not.
func (b *Broker) publishOrigins() {
	if b.origins.tell == nil {
		return
	}
	all := make(map[string][]string)
	b.origins.namesakes = make(map[string]bool)
	for _, t := range b.Topics() {
		list := t.originTopics()
		if source, found := t.namesake(); found {
			list = append(list, source)
			b.origins.namesakes[t.name] = true
		}
		if len(list) > 0 {
			all[t.name] = list
		}
	}
	b.origins.tell(all)
}

// namesake returns T if t is T.dlq and may hold its dead letters, which is not recorded. That is so if T exists, or if t has
// got any letters, since T may have been deleted. Otherwise t merely has such a name.
func (t *Topic) namesake() (source string, found bool) {
	source, found = strings.CutSuffix(t.name, protocol.DeadLetterSuffix)
	if !found {
		return "", false
	}
	if _, exists := t.broker.topics.get(source); exists {
		return source, true
	}
	for _, value := range t.subs.byGen.Range {
		if value.(*subscription).name == settingrules.DeadLetterQueue {
			return source, true
		}
	}
	return "", false
}

// lacksNamesake reports whether the topic of that name has a namesake that is not published yet. origins.mu is held.
func (b *Broker) lacksNamesake(name string) bool {
	t, exists := b.topics.get(name)
	if !exists || b.origins.namesakes[name] {
		return false
	}
	_, found := t.namesake()
	return found
}

// publishNamesake must be called before t gets dead letters. admin is not held.
func (b *Broker) publishNamesake(t *Topic) {
	b.origins.mu.Lock()
	defer b.origins.mu.Unlock()
	if b.lacksNamesake(t.name) {
		b.publishOrigins()
	}
}

// forgetOrigins publishes that a deleted topic has no origins any more; admin is not held.
func (b *Broker) forgetOrigins(t *Topic) {
	if t == nil {
		return
	}
	b.origins.mu.Lock()
	defer b.origins.mu.Unlock()
	if len(t.originList()) > 0 || b.origins.namesakes[t.name] {
		b.publishOrigins()
	}
}

// originList returns the sorted names of the topics whose dead letters t has received. The list may also contain
// relayMark. The slice must not be modified.
func (t *Topic) originList() []string {
	if list := t.origins.Load(); list != nil {
		return *list
	}
	return nil
}

// originTopics returns a copy of the origins without relayMark.
func (t *Topic) originTopics() []string {
	return slices.DeleteFunc(slices.Clone(t.originList()), func(name string) bool { return name == relayMark })
}

// setOrigins takes the origins as the TOPIC file has them.
func (t *Topic) setOrigins(saved string) {
	list := strings.Fields(saved)
	slices.Sort(list)
	t.origins.Store(&list)
}

// missingOrigins returns those of names that t has yet to record. It leaves out t itself, and the topic whose
// dead-letter topic t is by its name.
func (t *Topic) missingOrigins(names []string) []string {
	have := t.originList()
	// anyOrigin already covers every topic.
	if slices.Equal(have, []string{anyOrigin}) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, known := slices.BinarySearch(have, name)
		return known || name == t.name || name+protocol.DeadLetterSuffix == t.name
	})
}

// noteOrigin records that t receives dead letters of source, and reports whether that added an origin. The origins of
// source are added too, because its messages may themselves be dead letters, and their access rules must follow them.
func (t *Topic) noteOrigin(source *Topic) (added bool, err error) {
	return t.broker.catalog.addOrigins(t, append(source.originTopics(), source.name))
}

// addOrigins records in the cluster's metadata that t receives the dead letters of the named topics, so that their
// access rules cover those letters. added is false, and nothing is committed, if all are recorded already.
func (m *clusterNode) addOrigins(t *Topic, names []string) (added bool, err error) {
	missing := t.missingOrigins(names)
	if len(missing) == 0 {
		return false, nil
	}
	return true, m.propose(context.Background(), t.name, meta.Command{AddOrigins: &meta.AddOrigins{Topic: t.id, Origins: missing}})
}

// addOrigins puts the missing origins in force at once, and then saves them in the TOPIC file. If that fails, the next
// call saves them again, even if it adds nothing.
func (b standalone) addOrigins(t *Topic, names []string) (added bool, err error) {
	b.origins.mu.Lock()
	defer b.origins.mu.Unlock()
	have, missing := t.originList(), t.missingOrigins(names)
	if added = len(missing) > 0; added {
		list := slices.Compact(slices.Sorted(slices.Values(append(missing, have...))))
		// Origins are the topics whose dead letters t holds. Beyond the limit, the list becomes the one entry for any
		// topic.
		if len(list) > maxOrigins || list[0] == anyOrigin {
			list = []string{anyOrigin}
		}
		t.origins.Store(&list)
		t.originsUnsaved = true
		b.publishOrigins()
	}
	if !t.originsUnsaved {
		return added, nil
	}
	b.admin.Lock()
	defer b.admin.Unlock()
	if now, err := b.find(t.name); err != nil {
		return added, err
	} else if now != t {
		return added, code.AtTopic(t.name, code.ErrDeleted)
	}
	err = t.save(t.Settings(), t.made)
	t.originsUnsaved = err != nil
	return added, err
}

// adoptOrigins records the origins of dead letters that were written by a version that did not track them. It derives
// them from the queues' dead-letter settings, while the broker starts.
func (b *Broker) adoptOrigins() {
	// A dead-letter topic can have one of its own, so repeat until no origin is added.
	for again := true; again; {
		again = false
		for _, source := range b.Topics() {
			for _, s := range source.subs.byName {
				t, err := b.Topic(s.spec.DeadLetter)
				// Skip a queue whose dead-letter topic has never got a letter.
				if s.spec.DeadLetter == protocol.NoDeadLetter || err != nil || t.subs.byName[settingrules.DeadLetterQueue] == nil {
					continue
				}
				added, err := t.noteOrigin(source)
				again = again || added
				if err != nil {
					b.log.Warn("the origins of the topic's dead letters cannot be saved", "topic", t.name, "error", err)
				}
			}
		}
	}
}
