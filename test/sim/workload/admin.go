package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// The topic that is never deleted, and its queue that is never deleted.
const adminTopic, idleQueue = "admin", "idle"

// idleGroup has an offset in adminTopic, and no members.
const idleGroup = "idle-group"

// admin creates, changes and deletes topics and queues under the same names, and purges and trims a backlog.
type admin struct {
	*Env
	operators *Operators
	names     []*managedName

	mu      sync.Mutex // guards what follows, and the history of each name
	number  int        // of the last change
	backlog model.Backlog
	label   model.Register[string]
}

// managedName is a name of topics or of queues.
type managedName struct {
	model.Name
	managed
}

func newAdmin(e *Env) Workload { return &admin{Env: e} }

// Start implements Workload.
func (w *admin) Start(ctx context.Context) (err error) {
	w.operators, err = w.StartOperators(ctx, "admin", protocol.Exists, protocol.UnknownTopic, protocol.UnknownSubscription, protocol.Fenced)
	if err != nil {
		return err
	}
	settings := w.TopicSettings(adminTopic)
	settings.Set("segment_bytes", "64KiB")
	if err := settings.CreateTopic(ctx, w.operators.Admin); err != nil {
		return err
	}
	for _, name := range []string{idleQueue, client.DeadLetterSubscription} {
		if _, err := w.operators.Admin.CreateSubscription(ctx, adminTopic, protocol.SubscriptionSpec{Name: name}, true); err != nil {
			return err
		}
	}
	if err := w.operators.Admin.CommitGroup(ctx, idleGroup, adminTopic, map[uint32]uint64{0: 0}); err != nil {
		return err
	}
	for i := range Pick(w.Choices, "admin.topics", 85, 0, 1, 2) {
		name := fmt.Sprint("admin.", i)
		settings := w.TopicSettings(name)
		settings.Maybe("partitions", 40, "2", "3")
		w.manage(name, managedTopic{name, settings.List})
	}
	for i := range Pick(w.Choices, "admin.queues", 85, 0, 1, 2) {
		name := fmt.Sprint("queue-", i)
		w.manage(name, managedQueue{name})
	}
	if w.On("admin.inspections", 60) {
		w.Repeat("admin inspections", 500*time.Millisecond, w.inspectAnything)
		w.Repeat("admin labels", time.Second, w.changeLabel)
		w.operators.Watch(w.lookAtLabel)
	}
	w.operators.Watch(w.lookAtNames)
	return w.startBacklog()
}

// manage starts the operators of a name. They race with each other.
func (w *admin) manage(name string, m managed) {
	n := &managedName{model.Name{Name: name}, m}
	w.names = append(w.names, n)
	for i := range Pick(w.Choices, name+".operators", 60, 1, 2) {
		w.Repeat(fmt.Sprint(name, " operator ", i), 500*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
			OneOf(rng, w.create, w.create, w.remove, w.alter)(ctx, rng, n)
			var s model.Sighting
			call, err := w.operators.Try(ctx, rng, "describe "+name, n.describeInto(&s))
			w.saw(n, call, s, err)
		})
	}
}

func (w *admin) nextNumber() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.number++
	return w.number
}

func (w *admin) create(ctx context.Context, rng *rand.Rand, n *managedName) {
	number := w.nextNumber()
	var s model.Sighting
	call, err := w.operators.Try(ctx, rng, fmt.Sprint("create ", n.Name.Name, " as ", number), func(ctx context.Context, p *Process) (_ string, err error) {
		s, err = n.create(ctx, p, number)
		return describeSighting(s), err
	})
	w.saw(n, call, s, err)
	w.mu.Lock()
	defer w.mu.Unlock()
	n.Creates = append(n.Creates, model.Change[int]{Call: call, Value: number})
	n.Setting.Set(call, number)
}

func (w *admin) alter(ctx context.Context, rng *rand.Rand, n *managedName) {
	number := w.nextNumber()
	var s model.Sighting
	call, err := w.operators.Try(ctx, rng, fmt.Sprint("set ", n.Name.Name, " to ", number), func(ctx context.Context, p *Process) (_ string, err error) {
		s, err = n.alter(ctx, p, number)
		return describeSighting(s), err
	})
	if s.ID != 0 {
		w.saw(n, call, s, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	n.Setting.Set(call, number)
	if _, createsMissing := n.managed.(managedQueue); createsMissing {
		n.Uses = append(n.Uses, model.Change[uint64]{Call: call, Value: s.ID})
	}
}

func (w *admin) remove(ctx context.Context, rng *rand.Rand, n *managedName) {
	call, _ := w.operators.Try(ctx, rng, "delete "+n.Name.Name, func(ctx context.Context, p *Process) (string, error) {
		return "done", n.remove(ctx, p)
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	n.Deletes = append(n.Deletes, call)
}

// saw records a sighting, unless its request has failed.
func (w *admin) saw(n *managedName, call model.Call, s model.Sighting, err error) {
	if err != nil {
		return
	}
	s.Look = w.operators.Look(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	n.Saw(s)
}

func (n *managedName) describeInto(s *model.Sighting) Request {
	return func(ctx context.Context, p *Process) (_ string, err error) {
		*s, err = n.describe(ctx, p)
		return describeSighting(*s), err
	}
}

func describeSighting(s model.Sighting) string {
	if s.ID == 0 {
		return "none"
	}
	return fmt.Sprintf("ID %x, created as %d, set to %d", s.ID, s.Creator, s.Setting)
}

func (w *admin) startBacklog() error {
	if !w.On("admin.backlog", 70) {
		return nil
	}
	producer, err := w.operators.Admin.NewProducer()
	if err != nil {
		return err
	}
	w.Repeat("admin publishes", 250*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		value := make([]byte, rng.IntN(32<<10)) // a trim removes whole segments
		Sleep(ctx, time.Microsecond)
		var ack client.Ack
		call, err := w.Call(func() (err error) {
			ack, err = producer.Send(ctx, client.Message{Topic: adminTopic, Value: value})
			return err
		})
		w.Note("admin", "publishes offset %d, error %v", ack.Offset, err)
		w.mu.Lock()
		defer w.mu.Unlock()
		if err == nil {
			w.backlog.Publishes = append(w.backlog.Publishes, model.Change[uint64]{Call: call, Value: ack.Offset})
		}
	})
	w.Repeat("admin removals", time.Second, func(ctx context.Context, rng *rand.Rand) { OneOf(rng, w.purge, w.trim)(ctx, rng) })
	w.Repeat("admin backlog", 300*time.Millisecond, func(ctx context.Context, _ *rand.Rand) {
		_ = w.lookAtBacklog(ctx, w.operators.Admin, w.operators.Look) // it is repeated
	})
	return nil
}

func (w *admin) purge(ctx context.Context, rng *rand.Rand) {
	call, _ := w.operators.Try(ctx, rng, "purge", func(ctx context.Context, p *Process) (string, error) {
		purged, err := p.PurgeSubscription(ctx, adminTopic, idleQueue)
		return fmt.Sprint(purged, " messages"), err
	}) // the call has the outcome
	w.mu.Lock()
	defer w.mu.Unlock()
	w.backlog.Purges = append(w.backlog.Purges, call)
}

func (w *admin) trim(ctx context.Context, rng *rand.Rand) {
	var item protocol.CleanupItem
	call, _ := w.operators.Try(ctx, rng, "trim", func(ctx context.Context, p *Process) (string, error) {
		items, err := p.TrimTopic(ctx, adminTopic, 0, protocol.End, false)
		if err != nil {
			return "", err
		}
		if item = items[0]; item.Status != protocol.OK {
			return "", &protocol.Error{Code: item.Status}
		}
		return fmt.Sprint("starts at ", item.Start), nil
	}) // the call has the outcome
	if item.Records > 0 {
		w.Reach("trim of a backlog")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.backlog.Trims = append(w.backlog.Trims, model.Change[uint64]{Call: call, Value: item.Start})
}

func (w *admin) lookAtBacklog(ctx context.Context, p *Process, current currency) error {
	var expired, start uint64
	call, err := w.operators.Do(ctx, p, patientTimeout, "describe the backlog", func(ctx context.Context, p *Process) (string, error) {
		queue, err := p.DescribeSubscription(ctx, adminTopic, idleQueue)
		if err != nil {
			return "", err
		}
		offsets, err := p.Offsets(ctx, adminTopic, protocol.Start, 0)
		if err != nil {
			return "", err
		}
		if offsets[0].Status != protocol.OK {
			return "", &protocol.Error{Code: offsets[0].Status}
		}
		expired, start = queue.Counts.Expired, offsets[0].Start
		return fmt.Sprint(expired, " expired, starts at ", start), nil
	})
	if err != nil {
		return err
	}
	look := current(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.backlog.Expired = append(w.backlog.Expired, model.View[uint64]{Look: look, Value: expired})
	w.backlog.Starts = append(w.backlog.Starts, model.View[uint64]{Look: look, Value: start})
	return nil
}

// Drain implements Workload.
func (w *admin) Drain(ctx context.Context) error {
	w.operators.Settle(ctx)
	return nil
}

// Check implements Workload.
func (w *admin) Check(ctx context.Context) error {
	err := w.operators.AtEachNode(ctx, w.lookAtNames, w.compareLists, w.lookAtBacklog, w.lookAtLabel)
	if err != nil {
		return err
	}
	w.mu.Lock()
	for _, n := range w.names {
		w.Report(n.Check())
	}
	w.Report(w.backlog.Check())
	w.Report(w.label.Check("admin/setting", "the label"))
	w.mu.Unlock()
	if err := w.inspectEverything(ctx); err != nil {
		return err
	}
	return Eventually(ctx, func() error { return w.compareReplicas(ctx) })
}

func (w *admin) lookAtNames(ctx context.Context, p *Process, current currency) error {
	for _, n := range w.names {
		var s model.Sighting
		call, err := w.operators.Do(ctx, p, patientTimeout, "describe "+n.Name.Name, n.describeInto(&s))
		if err != nil {
			return err
		}
		s.Look = current(call)
		w.mu.Lock()
		n.Saw(s)
		w.mu.Unlock()
	}
	return nil
}

// compareLists requires that the lists of topics and queues agree with their descriptions.
func (w *admin) compareLists(ctx context.Context, p *Process, _ currency) error {
	for _, n := range w.names {
		s, err := n.describe(ctx, p)
		if err != nil {
			return err
		}
		listed, err := n.listedID(ctx, p)
		if err != nil {
			return err
		}
		w.Require(listed == s.ID, "admin/list", "%s is listed with the ID %x, and described with %x", n.Name.Name, listed, s.ID)
	}
	return nil
}
