package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	schemasTopic = "schemas"
	// Values have levels from 0 to highestLevel. Every schema refuses the first, and admits the last.
	highestLevel = 3
	longestDelay = 2 * time.Second
)

// schemas publishes valid and invalid values while the topic's schema changes.
type schemas struct {
	*Env
	operators *Operators

	mu      sync.Mutex // guards what follows
	history model.Validation
}

// leveledValue is the JSON of a message.
type leveledValue struct {
	Number int `json:"number"`
	Level  int `json:"level"`
}

// levelSchema is the JSON of a schema.
type levelSchema struct {
	Number     int `json:"x-number"`
	Properties struct {
		Level struct {
			Minimum int `json:"minimum"`
		} `json:"level"`
	} `json:"properties"`
}

func newSchemas(e *Env) Workload { return &schemas{Env: e} }

// Start implements Workload.
func (w *schemas) Start(ctx context.Context) (err error) {
	if w.operators, err = w.StartOperators(ctx, "schemas", protocol.UnknownSchema, protocol.Fenced); err != nil {
		return err
	}
	settings := w.TopicSettings(schemasTopic)
	settings.Maybe("partitions", 50, "2", "3")
	if err := settings.CreateTopic(ctx, w.operators.Admin); err != nil {
		return err
	}
	schema := model.Schema{Number: 1, Minimum: 1, Enforced: true}
	call, err := w.operators.Do(ctx, w.operators.Admin, patientTimeout, "set the first schema", putSchema(schema))
	if err != nil {
		return err
	}
	w.history.Schema.Set(call, schema)
	// Without gaps, even a node that is behind must refuse the lowest level.
	gaps := w.On("schemas.gaps", 50)
	w.Repeat("schema changes", 700*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		schema = model.Schema{Number: schema.Number + 1, Minimum: 1 + rng.IntN(highestLevel), Enforced: !gaps || rng.IntN(4) > 0}
		next, request := schema, putSchema(schema)
		if gaps && rng.IntN(4) == 0 {
			next, request = model.Schema{}, deleteSchema
		}
		call, _ := w.operators.Try(ctx, rng, fmt.Sprintf("set the schema to %+v", next), request) // the call has the outcome
		w.mu.Lock()
		defer w.mu.Unlock()
		w.history.Schema.Set(call, next)
	})
	w.operators.Watch(w.lookAtSchema)
	producer, err := w.operators.Admin.NewProducer(client.Linger(20 * time.Millisecond))
	if err != nil {
		return err
	}
	w.Repeat("schema values", 300*time.Millisecond, func(ctx context.Context, rng *rand.Rand) { w.publishSome(ctx, rng, producer) })
	return nil
}

func putSchema(s model.Schema) Request {
	return func(ctx context.Context, p *Process) (string, error) {
		document, mode := levelSchema{Number: s.Number}, client.SchemaWarn
		document.Properties.Level.Minimum = s.Minimum
		if s.Enforced {
			mode = client.SchemaEnforce
		}
		text, err := json.Marshal(document)
		if err != nil {
			return "", err
		}
		stored, _, err := p.SetSchema(ctx, schemasTopic, text, mode)
		return fmt.Sprint("version ", stored.Version), err
	}
}

func deleteSchema(ctx context.Context, p *Process) (string, error) {
	return "done", p.DeleteSchema(ctx, schemasTopic)
}

// publishSome publishes several values at once, so that valid and invalid ones share a batch.
func (w *schemas) publishSome(ctx context.Context, rng *rand.Rand, producer *client.Producer) {
	var publishes sync.WaitGroup
	defer publishes.Wait()
	for range 1 + rng.IntN(4) {
		value := &model.ValidatedValue{Level: rng.IntN(highestLevel + 1)}
		w.mu.Lock()
		number := len(w.history.Values)
		w.history.Values = append(w.history.Values, value)
		w.mu.Unlock()
		m := client.Message{Topic: schemasTopic, Value: fmt.Appendf(nil, `{"number":%d,"level":%d}`, number, value.Level)}
		atomic := rng.IntN(6) == 0
		if !atomic && rng.IntN(5) == 0 {
			m.DeliverAt = time.Now().Add(Between(rng, time.Millisecond, longestDelay))
		}
		publishes.Go(func() {
			var err error
			value.Call, err = w.Call(func() error {
				if atomic {
					return producer.SendAtomic(ctx, m)
				}
				_, err := producer.Send(ctx, m)
				return err
			})
			w.Note("schemas", "publishes %s since %.4f, atomic %v, error %v", m.Value, value.Start.Seconds(), atomic, err)
			value.Look = w.operators.Look(value.Call)
			value.Look.Since = max(value.Look.Since, w.firstSchemaKnown())
			if value.Violates = errors.Is(err, protocol.SchemaViolation); value.Violates {
				w.Reach("schema violation")
			}
		})
	}
}

// firstSchemaKnown returns a time by which every node had the first schema, which was set before the faults.
func (w *schemas) firstSchemaKnown() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.history.Schema.Changes[0].End + 1
}

// Drain implements Workload.
func (w *schemas) Drain(ctx context.Context) error {
	w.operators.Settle(ctx)
	return nil
}

// Check implements Workload.
func (w *schemas) Check(ctx context.Context) error {
	if err := w.operators.AtEachNode(ctx, w.lookAtSchema, w.compareList); err != nil {
		return err
	}
	// A delayed value or a transaction may still be on its way.
	var verdict model.Verdict
	for range 10 {
		if err := Eventually(ctx, func() error { return w.countValues(ctx) }); err != nil {
			return err
		}
		if verdict = w.history.Check(); !verdict.Failed() {
			break
		}
		Sleep(ctx, time.Second)
	}
	w.Report(verdict)
	return nil
}

func (w *schemas) lookAtSchema(ctx context.Context, p *Process, current currency) error {
	var found client.Schema
	call, err := w.operators.Do(ctx, p, patientTimeout, "describe the schema", func(ctx context.Context, p *Process) (_ string, err error) {
		found, err = p.DescribeSchema(ctx, schemasTopic, 0)
		return string(found.Document), unless(err, protocol.UnknownSchema)
	})
	if err != nil {
		return err
	}
	var document levelSchema
	if found.Document != nil {
		if err := json.Unmarshal(found.Document, &document); err != nil {
			return err
		}
	}
	schema := model.Schema{Number: document.Number, Minimum: document.Properties.Level.Minimum, Enforced: found.Mode == client.SchemaEnforce}
	look := current(call)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Schema.Saw(look, schema)
	return nil
}

// compareList requires that the list of schemas has the latest version.
func (w *schemas) compareList(ctx context.Context, p *Process, _ currency) error {
	found, err := p.DescribeSchema(ctx, schemasTopic, 0)
	if unless(err, protocol.UnknownSchema) != nil {
		return err
	}
	var listed uint32
	for s, err := range p.Schemas(ctx, "") {
		if err != nil {
			return err
		}
		if s.Topic == schemasTopic {
			listed = s.Version
		}
	}
	w.Require(listed == found.Version, "schemas/version", "version %d is listed, and version %d described", listed, found.Version)
	return nil
}

func (w *schemas) countValues(ctx context.Context) error {
	for _, value := range w.history.Values {
		value.Stored = 0
	}
	return w.operators.Admin.ReadAll(ctx, schemasTopic, func(r *client.Record) {
		var value leveledValue
		known := json.Unmarshal(r.Value, &value) == nil && value.Number < len(w.history.Values)
		if w.Require(known, "log/intact", "%s has the message %q", schemasTopic, r.Value) {
			w.history.Values[value.Number].Stored++
		}
	})
}
