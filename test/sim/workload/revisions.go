package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	revisionsTopic = "revisions"
	declaredName   = "declared" // of the queue and the schedule
)

// revisions starts instances of old and new deployments at the same time, which declare a topic, a queue and a schedule.
type revisions struct {
	*Env
	operators *Operators
	subjects  []*declaredSubject

	mu sync.Mutex // guards the histories of the subjects
}

// declaredSubject is the topic, the queue or the schedule.
type declaredSubject struct {
	name    string
	content func(revision uint64) string
	declare func(ctx context.Context, p *Process, revision uint64) error
	read    func(ctx context.Context, p *Process) (model.Declared, error)
	history model.Deployments
}

func newRevisions(e *Env) Workload {
	return &revisions{Env: e, subjects: []*declaredSubject{declaredTopic(), declaredQueue(), declaredSchedule()}}
}

// Start implements Workload.
func (w *revisions) Start(ctx context.Context) (err error) {
	if w.operators, err = w.StartOperators(ctx, "revisions"); err != nil {
		return err
	}
	if _, err := w.operators.Admin.EnsureTopic(ctx, revisionsTopic, client.TopicPartitions(1)); err != nil {
		return err
	}
	w.Reach("setting revision")
	newest := uint64(0)
	w.Repeat("deployments", time.Second, func(ctx context.Context, rng *rand.Rand) {
		subject := OneOf(rng, w.subjects...)
		newest += 2
		var instances sync.WaitGroup
		for _, revision := range []uint64{newest, newest - 1, 1 + rng.Uint64N(newest)} {
			own := rand.New(rand.NewPCG(rng.Uint64(), 0))
			instances.Go(func() { w.declare(ctx, own, subject, revision) })
		}
		instances.Wait()
		_ = w.look(ctx, w.operators.Admin, w.operators.Look) // it is repeated at the end
	})
	w.operators.Watch(w.look)
	return nil
}

func (w *revisions) declare(ctx context.Context, rng *rand.Rand, s *declaredSubject, revision uint64) {
	// The call has the outcome.
	call, _ := w.operators.Try(ctx, rng, fmt.Sprintf("declare revision %d of %s", revision, s.name), func(ctx context.Context, p *Process) (string, error) {
		return "done", s.declare(ctx, p, revision)
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	declared := model.Declared{Revision: revision, Content: s.content(revision)}
	s.history.Declarations = append(s.history.Declarations, model.Change[model.Declared]{Call: call, Value: declared})
}

func (w *revisions) look(ctx context.Context, p *Process, current currency) error {
	for _, s := range w.subjects {
		var found model.Declared
		call, err := w.operators.Do(ctx, p, patientTimeout, "describe "+s.name, func(ctx context.Context, p *Process) (_ string, err error) {
			found, err = s.read(ctx, p)
			return fmt.Sprint(found), err
		})
		if err != nil {
			return err
		}
		view := model.View[model.Declared]{Look: current(call), Value: found}
		w.mu.Lock()
		s.history.Views = append(s.history.Views, view)
		w.mu.Unlock()
	}
	return nil
}

// Drain implements Workload.
func (w *revisions) Drain(ctx context.Context) error {
	if w.operators != nil {
		w.operators.Settle(ctx)
	}
	return nil
}

// Check implements Workload.
func (w *revisions) Check(ctx context.Context) error {
	if err := w.operators.AtEachNode(ctx, w.look); err != nil {
		return err
	}
	for _, s := range w.subjects {
		w.Report(s.history.Check(s.name))
	}
	return nil
}

// declaredTopic gains a partition at revision 8, so that older instances ask for fewer.
func declaredTopic() *declaredSubject {
	partitions := func(revision uint64) int { return int(min(2, 1+revision/8)) }
	maxIDs := func(revision uint64) int { return int(1000 + revision) }
	return &declaredSubject{
		name:    "the topic",
		content: func(revision uint64) string { return fmt.Sprint(partitions(revision), maxIDs(revision)) },
		declare: func(ctx context.Context, p *Process, revision uint64) error {
			settings, err := client.TopicSettings(client.TopicRevision(revision), client.TopicPartitions(partitions(revision)), client.TopicMaxIDs(maxIDs(revision)))
			if err == nil {
				_, err = p.AlterTopic(ctx, revisionsTopic, settings)
			}
			return err
		},
		read: func(ctx context.Context, p *Process) (model.Declared, error) {
			info, err := p.DescribeTopic(ctx, revisionsTopic)
			revision, numbered := info.Settings.Get(protocol.SettingTopicRevision)
			if !numbered {
				return model.Declared{}, err
			}
			ids, _ := info.Settings.Get(protocol.SettingMaxIDs)
			return model.Declared{Revision: revision, Content: fmt.Sprint(len(info.Partitions), ids)}, err
		},
	}
}

// declaredQueue alternates between two filters, so that a revision can declare the one that it finds while another changes it.
func declaredQueue() *declaredSubject {
	filter := func(revision uint64) string { return fmt.Sprint("type=", revision%2) }
	return &declaredSubject{
		name:    "the queue",
		content: func(revision uint64) string { return fmt.Sprint(filter(revision), " ", revision) },
		declare: func(ctx context.Context, p *Process, revision uint64) error {
			settings := protocol.SubscriptionSettings{{ID: protocol.SettingRevision, Value: revision}, {ID: protocol.SettingMaxInFlight, Value: revision}}
			_, err := p.AlterSubscription(ctx, revisionsTopic, protocol.SubscriptionSpec{Name: declaredName, Match: filter(revision), Settings: settings})
			return err
		},
		read: func(ctx context.Context, p *Process) (model.Declared, error) {
			info, err := p.DescribeSubscription(ctx, revisionsTopic, declaredName)
			if err != nil {
				return model.Declared{}, unless(err, protocol.UnknownSubscription)
			}
			content := fmt.Sprint(info.Spec.Match, " ", info.Spec.Settings.Get(protocol.SettingMaxInFlight))
			return model.Declared{Revision: info.Spec.Settings.Get(protocol.SettingRevision), Content: content}, nil
		},
	}
}

// declaredSchedule is removed by every third revision.
func declaredSchedule() *declaredSubject {
	const removed = "removed"
	content := func(revision uint64) string {
		if revision%3 == 0 {
			return removed
		}
		return fmt.Sprint("value ", revision)
	}
	return &declaredSubject{
		name:    "the schedule",
		content: content,
		declare: func(ctx context.Context, p *Process, revision uint64) (err error) {
			if content(revision) == removed {
				_, err = p.DeleteCronAtRevision(ctx, revisionsTopic, declaredName, revision)
				return err
			}
			schedule := client.Cron{Topic: revisionsTopic, Name: declaredName, Expression: "@yearly", Value: []byte(content(revision)), Revision: revision}
			_, err = p.PutCron(ctx, schedule)
			return err
		},
		read: func(ctx context.Context, p *Process) (model.Declared, error) {
			info, err := p.DescribeCron(ctx, revisionsTopic, declaredName, 0)
			if err == nil {
				return model.Declared{Revision: info.Revision, Content: string(info.Value)}, nil
			}
			_, number, wasRemoved := strings.Cut(err.Error(), "was removed by revision ")
			if !wasRemoved {
				return model.Declared{}, unless(err, protocol.UnknownCron)
			}
			found := model.Declared{Content: removed}
			_, err = fmt.Sscanf(number, "%d", &found.Revision)
			return found, err
		},
	}
}
