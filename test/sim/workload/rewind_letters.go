package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// The dead letters of a restricted queue are refused while other messages fill half of its dead-letter topic.
const (
	letterTopicBytes = 64 << 10
	// poisonValue marks a job that the worker rejects. It has no key, because a waiting letter holds that.
	poisonValue = "poison"
	maxPoison   = 6
)

func (w *rewinds) letterTopic() string { return w.topic + protocol.DeadLetterSuffix }

// fillLetterTopic creates the dead-letter topic, and fills more than half of it.
func (w *rewinds) fillLetterTopic(ctx context.Context) error {
	limit := protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: letterTopicBytes}}
	if _, err := w.admin.CreateTopic(ctx, w.letterTopic(), limit, true); err != nil {
		return err
	}
	producer, err := w.admin.NewProducer()
	if err != nil {
		return err
	}
	const fillerBytes = 4 << 10
	for range letterTopicBytes/2/fillerBytes + 1 {
		if _, err := producer.Send(ctx, client.Message{Topic: w.letterTopic(), Value: make([]byte, fillerBytes)}); err != nil {
			return err
		}
	}
	return producer.Close(ctx)
}

// refuseLetters restricts the queue, and starts to publish jobs that die.
func (w *rewinds) refuseLetters(ctx context.Context) error {
	const user = "view-reader"
	if _, err := w.admin.PutUser(ctx, user, access.UserChange{New: true}); err != nil {
		return err
	}
	for _, rule := range []access.Rule{{Resource: access.ResourceTopic, Pattern: w.topic}, {Resource: access.ResourceGroup, Pattern: viewQueue}} {
		rule.Subject, rule.Name, rule.Rights = access.SubjectUser, user, access.RightsOf(protocol.RightRead)
		if err := w.admin.PutRule(ctx, rule); err != nil {
			return err
		}
	}
	sent := 0
	w.Repeat("rewind poison", time.Second, func(ctx context.Context, rng *rand.Rand) {
		if sent++; sent <= maxPoison {
			ack, err := w.producer.Send(ctx, client.Message{Topic: w.topic, Value: []byte(poisonValue), Headers: eventHeaders(anyEvents(rng)...)})
			w.Note("changer", "publishes poison at %d, error %v", ack.Offset, err)
		}
	})
	return nil
}

// reject makes a job a dead letter. If that fails, the job returns.
func (w *rewinds) reject(ctx context.Context, d *client.Delivery) error {
	w.locked(func() { w.history.Rejected[d.Offset] = true })
	return d.Dead(ctx, poisonValue)
}

// drainBesideLetters requires that the other jobs end while letters are refused, and then makes room for those.
func (w *rewinds) drainBesideLetters(ctx context.Context) error {
	if err := Eventually(ctx, func() error { return w.requireOnlyLetters(ctx) }); err != nil {
		return err
	}
	return Eventually(ctx, func() error {
		_, err := w.admin.AlterTopic(ctx, w.letterTopic(), protocol.TopicSettings{{ID: protocol.SettingRetentionBytes, Value: 0}})
		return err
	})
}

func (w *rewinds) requireOnlyLetters(ctx context.Context) error {
	info, err := w.admin.DescribeSubscription(ctx, w.topic, viewQueue)
	if err != nil {
		return err
	}
	if c := info.Counts; c.Ready+c.Leased > 0 {
		return fmt.Errorf("queue %s does not deliver while its letters are refused: %+v", viewQueue, c)
	}
	if info.Counts.Retrying > 0 && len(w.history.Rewinds) > 0 {
		w.Reach("rewind beside a refused letter")
	}
	return nil
}

// readLetters counts the dead letters of each job.
func (w *rewinds) readLetters(ctx context.Context) error {
	if !w.refusesLetters {
		return nil
	}
	w.history.Letters = map[uint64]int{}
	for r, err := range w.admin.Read(ctx, w.letterTopic(), client.From(protocol.Start), client.Until(protocol.End)) {
		if err != nil {
			return err
		}
		origin, _ := r.Headers.Get(jobwire.HeaderOriginOffset)
		if offset, err := strconv.ParseUint(string(origin), 10, 64); err == nil {
			w.history.Letters[offset]++
		}
	}
	return nil
}
