package definitions

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// change is one row of a plan. A step that creates an object without settings has one without a name.
type change struct {
	setting, before, after string
	needsYes               bool // it can lose messages or their order, or refuse clients

	of *section // optional; in a step that spans several sections
}

// action is what a step does.
type action string

const (
	create action = "create"
	update action = "update"
)

// step is a change that the broker makes whole or not at all.
type step struct {
	section *section
	action  action
	changes []change
	run     func(context.Context) error

	needs []request                              // what run sends, and what reading its result back sends
	edit  func(*auth.Table) (*auth.Table, error) // what it does to users and rules; nil = nothing
}

// plan is what makes a broker match a set. Making it changes nothing.
type plan struct {
	set    *Set
	client *client.Client
	caller Caller

	steps     []step   // in the order in which they run
	conflicts problems // differences that apply cannot remove
	notes     []string
	extras    int // notes on what the broker has and the file does not name

	topics   map[string]*topicState
	defaults protocol.TopicSettings // of a new topic; nil until one is planned
	access   *accessState           // nil if the set has no users or rights
	deferred []step                 // changes of topics that wait for their queues and schemas
}

// topicState is a topic as the plan has seen it.
type topicState struct {
	info   *protocol.TopicInfo // nil if the topic does not exist
	queues []protocol.SubscriptionSpec
	schema client.Schema // its Version is 0 if there is none

	// These describe the topic after the steps that are planned so far.
	after         protocol.TopicSettings
	queueCount    int
	scheduleCount *int               // nil until a schedule is added
	enforced      *jsonschema.Schema // nil unless a schema is enforced
}

// setting returns the value that a setting has once the plan has run.
func (t *topicState) setting(id protocol.SettingID) uint64 {
	if value, isListed := t.after.Get(id); isListed {
		return value
	}
	return id.Spec().Default
}

// makePlan reads the broker's state, and compares it with the set.
//
// A topic limits its queues, its schema and its schedules, and they limit some of its settings. So a topic changes
// first, except in those settings, which follow its queues and schema. Schedules come last, so that their messages
// appear under the new schemas and rights.
func makePlan(ctx context.Context, set *Set, cl *client.Client, caller Caller) (*plan, error) {
	p := &plan{set: set, client: cl, caller: caller, topics: map[string]*topicState{}}
	if err := planEach(ctx, set.topics, p.planTopic); err != nil {
		return nil, err
	}
	if err := planEach(ctx, set.queues, p.planQueue); err != nil {
		return nil, err
	}
	if err := planEach(ctx, set.schemas, p.planSchema); err != nil {
		return nil, err
	}
	p.steps = append(p.steps, p.deferred...)
	if err := p.planAccess(ctx); err != nil {
		return nil, err
	}
	return p, planEach(ctx, set.schedules, p.planSchedule)
}

// planEach plans some objects, and stops at the first whose state cannot be read.
func planEach[Object interface{ explain(error) error }](ctx context.Context, objects []Object, planOne func(context.Context, Object) error) error {
	for _, object := range objects {
		if err := planOne(ctx, object); err != nil {
			return object.explain(err)
		}
	}
	return nil
}

// explain adds the section and its line to an error.
func (s *section) explain(err error) error { return fmt.Errorf("%s: %s: %w", s.at, s, err) }

func (p *plan) note(s *section, format string, args ...any) {
	p.notes = append(p.notes, s.String()+": "+fmt.Sprintf(format, args...))
}

// noteExtra notes something that the broker has and the file does not name. It is drift only for a strict check.
func (p *plan) noteExtra(what string) {
	p.extras++
	p.notes = append(p.notes, what+" is not in the file, and stays")
}

// noteKept notes a setting that the file does not name, and that does not have its default.
func (p *plan) noteKept(s *section, key, value string) {
	p.noteExtra(fmt.Sprintf("%s: %s = %s", s, key, value))
}

// conflict records err, unless it is nil, at the line of a key.
func (p *plan) conflict(s *section, key string, err error) {
	if err != nil {
		p.conflicts.add(s.placeOf(key), fmt.Errorf("%s: %w", s, plain(err)))
	}
}

// checkRevision records a conflict if the broker would ignore a section's changes.
func (p *plan) checkRevision(s *section, compared settingrules.RevisionComparison) {
	if compared.Outdated() {
		p.conflict(s, keyRevision, errors.New(compared.Warning()))
	}
}

// addStep appends a step, unless it is an update that changes nothing.
func (p *plan) addStep(s step) {
	if len(s.changes) == 0 && s.action == update {
		return
	}
	if len(s.changes) == 0 {
		s.changes = []change{{}}
	}
	p.steps = append(p.steps, s)
}

// topic describes a topic, once for each plan.
func (p *plan) topic(ctx context.Context, name string) (*topicState, error) {
	if state := p.topics[name]; state != nil {
		return state, nil
	}
	state := &topicState{}
	p.topics[name] = state
	info, err := p.client.DescribeTopic(ctx, name)
	if errors.Is(err, protocol.UnknownTopic) {
		return state, nil
	}
	if err != nil {
		return nil, err
	}
	state.info, state.after = &info, info.Settings
	for q, err := range p.client.Subscriptions(ctx, name) {
		if err != nil {
			return nil, err
		}
		state.queues = append(state.queues, q.Spec)
	}
	state.queueCount = len(state.queues)
	state.schema, err = p.client.DescribeSchema(ctx, name, 0)
	if errors.Is(err, protocol.UnknownSchema) {
		return state, nil
	}
	if err == nil && state.schema.Mode == client.SchemaEnforce {
		_, state.enforced, err = schemawire.Compile(state.schema.Document)
	}
	return state, err
}

// topicOf returns the topic of a queue, schema or schedule, which must exist or be declared.
func (p *plan) topicOf(ctx context.Context, s *section) (*topicState, error) {
	name := s.names[0]
	state, err := p.topic(ctx, name)
	if err == nil && state.info == nil && !p.set.declares(kindTopic, name) {
		p.conflict(s, "", fmt.Errorf("topic %s does not exist; declare it with [topic %s]", name, name))
	}
	return state, err
}

// inSameTopic returns a step's function that first calls requireSame.
func (p *plan) inSameTopic(seen *topicState, run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := p.requireSame(ctx, seen); err != nil {
			return err
		}
		return run(ctx)
	}
}

// requireSame fails if a topic is no longer the one that the plan has seen.
func (p *plan) requireSame(ctx context.Context, seen *topicState) error {
	if seen.info == nil {
		return nil
	}
	now, err := p.client.DescribeTopic(ctx, seen.info.Name)
	if err == nil && now.ID != seen.info.ID {
		return fmt.Errorf("topic %s was deleted and created again after the plan was made", now.Name)
	}
	return err
}
