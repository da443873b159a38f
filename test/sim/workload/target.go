package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// Target is a topic, and optionally one of its queues, that an operator manages during a run. It remembers what the
// operator has done, so that a model can tell which rules still apply.
type Target struct {
	env   *Env
	admin *Process
	name  string // begins the names of the choices of its actions
	topic *Settings

	queueName string
	queue     *Settings // nil = none

	mu          sync.Mutex
	strongest   effect           // of the settings that may change
	current     map[string]int   // the confirmed value of each setting
	possible    map[string][]int // the values that each setting may have had since the clients started
	calls       map[Action][]model.Call
	pauses      []model.Period
	mayBePaused bool
	lastUse     map[Feature]time.Duration

	filter        model.Filter // the confirmed one
	filterChanges []model.FilterChange
}

// NewTarget returns the target of a topic that exists.
func NewTarget(admin *Process, topic *Settings) *Target {
	t := &Target{
		env: topic.env, admin: admin, name: topic.owner, topic: topic,
		current: map[string]int{}, possible: map[string][]int{}, calls: map[Action][]model.Call{}, lastUse: map[Feature]time.Duration{},
	}
	t.addSettings(topic)
	return t
}

// WithQueue adds a queue that exists, and returns the target.
func (t *Target) WithQueue(name string, queue *Settings) *Target {
	t.name = queue.owner
	t.queueName = name
	t.queue = queue
	t.filter = queue.Filter
	t.addSettings(queue)
	return t
}

func (t *Target) addSettings(s *Settings) {
	for _, spec := range s.table {
		value := s.Get(spec.Name)
		t.current[spec.Name] = value
		t.possible[spec.Name] = []int{value}
	}
}

// settingsWith returns the initial settings to which a name belongs; nil for a queue's setting without a queue.
func (t *Target) settingsWith(name string) *Settings {
	if protocol.QueueSettingByName(name) != nil {
		return t.queue
	}
	return t.topic
}

// changeable returns the settings that the workload's model can cope with.
func (t *Target) changeable() []catalogEntry {
	return slices.DeleteFunc(catalog(), func(entry catalogEntry) bool {
		return entry.effect > t.strongest || t.settingsWith(entry.name) == nil
	})
}

// drawSettings gives the target any settings up to an effect, and allows them to change later. It precedes the clients.
// It sets one at a time, so that the broker alone decides which combinations are valid.
func (t *Target) drawSettings(ctx context.Context, strongest effect) error {
	t.strongest = strongest
	for _, entry := range t.changeable() {
		choice := t.settingsWith(entry.name).owner + "." + entry.name
		text := Pick(t.env.Choices, choice, entry.percent, "", t.env.valuesOf(entry.name)...)
		if text == "" {
			continue
		}
		err := t.change(ctx, entry.name, text)
		refused := errors.Is(err, protocol.BadRequest) || errors.Is(err, protocol.Unsupported) || isNoRoom(err)
		if err != nil && !refused {
			return fmt.Errorf("set %s: %w", choice, err)
		}
		t.possible[entry.name] = []int{t.current[entry.name]}
	}
	return nil
}

// changeAny gives a setting another value, or the one with which the topic or the queue was created.
func (t *Target) changeAny(ctx context.Context, rng *rand.Rand) error {
	entries := t.changeable()
	entry := OneOf(rng, entries...)
	for rng.IntN(100) >= entry.percent { // as often as seeds begin with it
		entry = OneOf(rng, entries...)
	}
	initial := t.settingsWith(entry.name)
	text := OneOf(rng, t.env.valuesOf(entry.name)...)
	if t.Value(entry.name) != initial.Get(entry.name) && rng.IntN(2) == 0 {
		return t.set(ctx, initial.spec(entry.name), initial.Get(entry.name))
	}
	return t.change(ctx, entry.name, text)
}

func (t *Target) change(ctx context.Context, name, text string) error {
	s := t.settingsWith(name)
	return t.set(ctx, s.spec(name), int(s.parse(name, text).Value))
}

func (t *Target) set(ctx context.Context, spec *protocol.SettingSpec, value int) (err error) {
	// A client may see the effect before the answer arrives.
	t.mu.Lock()
	t.possible[spec.Name] = append(t.possible[spec.Name], value)
	t.mu.Unlock()

	change := []protocol.Setting{{ID: spec.ID, Value: uint64(value)}}
	if t.settingsWith(spec.Name) == t.topic {
		_, err = t.admin.AlterTopic(ctx, t.topic.owner, change)
	} else {
		_, err = t.admin.AlterSubscription(ctx, t.topic.owner, protocol.SubscriptionSpec{Name: t.queueName, Settings: change})
	}
	t.env.Note(t.admin.Name, "sets %s=%s in %s, error %v", spec.Name, manage.SettingText(spec, uint64(value)), t.topic.owner, err)
	if err != nil {
		return err
	}
	t.env.Reach("setting " + spec.Name)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current[spec.Name] = value
	return nil
}

// Value returns the confirmed value of a setting, in the protocol's unit.
func (t *Target) Value(name string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current[name]
}

// Values returns the values that a setting may have had so far.
func (t *Target) Values(name string) []int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.possible[name])
}

// Ever reports whether one of the settings may have differed from its default so far.
func (t *Target) Ever(names ...string) bool {
	for _, name := range names {
		for _, value := range t.Values(name) {
			if value != t.defaultOf(name) {
				return true
			}
		}
	}
	return false
}

// Always reports whether a setting has differed from its default all the time.
func (t *Target) Always(name string) bool {
	return !slices.Contains(t.Values(name), t.defaultOf(name))
}

// mayHaveMoved reports whether added partitions may have sent a key to another partition since the clients started.
func (t *Target) mayHaveMoved(key []byte) bool {
	counts := t.Values("partitions")
	for _, value := range t.Values("key_hash") {
		hash := protocol.KeyHash(value)
		first := hash.Partition(key, uint32(counts[0]))
		if slices.ContainsFunc(counts, func(n int) bool { return hash.Partition(key, uint32(n)) != first }) {
			return true
		}
	}
	return false
}

func (t *Target) defaultOf(name string) int { return int(t.settingsWith(name).spec(name).Default) }
