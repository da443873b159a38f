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

// LettersLeftByTopic returns a sentence about the dead letters that deleting a topic leaves in other topics, or "" if
// none are found. They stay, because a topic that is restored or created again needs them.
func LettersLeftByTopic(ctx context.Context, cl *client.Client, topic string) string {
	if _, origin, _ := LetterTopics(ctx, cl, topic); origin == "" { // it holds the letters itself, or nothing is known
		return ""
	}
	letters, err := countLetters(ctx, cl, topic, "")
	if letters == 0 {
		return ""
	}
	count := display.Count(letters, "dead letter")
	if err != nil {
		count = "at least " + count
	}
	return fmt.Sprintf("This leaves %s of %s behind, with keys and values. Remove them with: millrace dlq drop %[2]s", count, topic)
}

// countLetters counts the waiting dead letters of a queue, or of all queues and groups if it is "".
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
