package definitions

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/jsonschema"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// change is one row of a plan. A step that creates an object without settings has one without a name.
type change struct {
	setting, before, after string
	needsYes               bool // it can lose messages or their order, or refuse clients
}

// action is what a step does.
type action string

const (
	create action = "create"
	update action = "update"
)

// step is one request.
type step struct {
	section *section
	action  action
	changes []change
	run     func(context.Context) error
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

	topics map[string]*topicState
}

// topicState is a topic as the plan has seen it.
type topicState struct {
	info  *protocol.TopicInfo    // nil if the topic does not exist
	after protocol.TopicSettings // once the plan has run; for a new topic, only the declared ones

	enforced *jsonschema.Schema // the declared schema, if it is enforced
}

// makePlan reads the broker's state, and compares it with the set.
func makePlan(ctx context.Context, set *Set, cl *client.Client, caller Caller) (*plan, error) {
	p := &plan{set: set, client: cl, caller: caller, topics: map[string]*topicState{}}
	rights, err := p.planUsers(ctx)
	if err != nil {
		return nil, err
	}
	if err := planEach(ctx, set.topics, p.planTopic); err != nil {
		return nil, err
	}
	if err := planEach(ctx, set.queues, p.planQueue); err != nil {
		return nil, err
	}
	if err := planEach(ctx, set.schemas, p.planSchema); err != nil {
		return nil, err
	}
	p.steps = append(p.steps, rights...)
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
func (p *plan) addStep(s *section, a action, changes []change, run func(context.Context) error) {
	if len(changes) == 0 && a == update {
		return
	}
	if len(changes) == 0 {
		changes = []change{{}}
	}
	p.steps = append(p.steps, step{s, a, changes, run})
}

// topic describes a topic, once for each plan.
func (p *plan) topic(ctx context.Context, name string) (*topicState, error) {
	if state := p.topics[name]; state != nil {
		return state, nil
	}
	state := &topicState{}
	info, err := p.client.DescribeTopic(ctx, name)
	switch {
	case err == nil:
		state.info, state.after = &info, info.Settings
	case !errors.Is(err, protocol.UnknownTopic):
		return nil, err
	}
	p.topics[name] = state
	return state, nil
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
