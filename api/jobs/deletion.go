package jobs

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/display"
)

// letterCountTimeout is short, because counting reads the letters, and a deletion must be possible without it.
const letterCountTimeout = 2 * time.Second

// PreviewQueueDeletion is manage.PreviewQueueDeletion with a warning about the dead letters that the queue leaves behind.
func PreviewQueueDeletion(ctx context.Context, cl *client.Client, topic, queue string) (manage.Discard, error) {
	d, err := manage.PreviewQueueDeletion(ctx, cl, topic, queue)
	if err != nil || !d.HadDeaths {
		return d, err
	}
	const fate = "A redrive cannot return them to a deleted queue."
	letters, err := countLetters(ctx, cl, topic, queue)
	switch {
	case err != nil:
		d.Warnings = append(d.Warnings, "The queue's dead letters stay, and could not be counted. "+fate)
	case letters > 0:
		d.Warnings = append(d.Warnings, fmt.Sprintf("The queue leaves %s behind. %s", display.Count(letters, "dead letter"), fate))
	}
	return d, nil
}

// countLetters counts the waiting dead letters of a queue.
func countLetters(ctx context.Context, cl *client.Client, topic, queue string) (letters uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, letterCountTimeout)
	defer cancel()
	selection, err := SelectLetters(ctx, cl, new(manage.Availability), topic, LetterFilter{Queue: queue})
	if err != nil {
		return 0, err
	}
	err = selection.Each(ctx, func(*Letter) error {
		letters++
		return nil
	})
	return letters, err
}
