package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

var allMoves = model.Moves{Replacements: true, Redrives: true}

// timedID returns an ID for the job with a number: a UUID of version 7, or for an odd number, one such as a task gets.
func timedID(at time.Time, number int) string {
	version := [...]string{"7000", "86d7"}[number%2]
	return fmt.Sprintf("%012x%s8000%012x", at.UnixMilli(), version, number)
}

// follow asks where a saved handle leads now.
func (w *jobs) follow(ctx context.Context, q *jobQueue, j *sentJob, handle client.Job) error {
	s, err := w.observe(q, "following status", j, func() (client.JobStatus, error) { return q.handle.Status(ctx, handle.Follow()) })
	s.Follows = allMoves
	w.recordStatus(q, s)
	if err == nil && s.HasOffset && !j.ack.Scheduled() && s.Offset != j.ack.Offset {
		w.Reach("handle led to another job")
	}
	return err
}

// followSaved follows any job so far, and most often one that was redriven.
func (w *jobs) followSaved(ctx context.Context, rng *rand.Rand, q *jobQueue) {
	w.mu.Lock()
	var j *sentJob
	if len(w.sent) > 0 {
		j = w.sent[rng.IntN(len(w.sent))]
	}
	if len(w.redriven) > 0 && rng.IntN(3) > 0 {
		j = w.redriven[rng.IntN(len(w.redriven))]
	}
	confirmed := j != nil && j.Outcome == model.Done
	w.mu.Unlock()
	if confirmed {
		_ = w.follow(ctx, q, j, handleOf(rng, j)) // the model judges the answer
	}
}

// followAtTheEnd makes the topic forget its IDs, and then follows the redriven jobs and a sample of the others.
func (w *jobs) followAtTheEnd(ctx context.Context) error {
	if _, err := w.admin.AlterTopic(ctx, jobsTopic, protocol.TopicSettings{{ID: protocol.SettingIDWindow}}); err != nil {
		return err
	}
	rng := w.Rand("final handles")
	for _, j := range w.sent {
		if j.Outcome != model.Done || !j.redriven && rng.IntN(20) > 0 {
			continue
		}
		handle := j.ack.Job()
		if j.hasTimedID {
			handle = client.JobWithID(j.message.ID)
			w.Reach("forgotten ID followed")
		}
		for _, q := range w.queues {
			if err := w.follow(ctx, q, j, handle); err != nil {
				return fmt.Errorf("follow job %d: %w", j.Number, err)
			}
		}
	}
	return nil
}

// noteLetter marks the job of a dead letter that is about to be redriven, and returns its address.
func (w *jobs) noteLetter(letter *client.Record) model.Address {
	w.mu.Lock()
	defer w.mu.Unlock()
	if number, intact := w.identify(letter); intact && !w.sent[number].redriven {
		w.sent[number].redriven = true
		w.redriven = append(w.redriven, w.sent[number])
	}
	return originOf(letter)
}
