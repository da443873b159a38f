package queues

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// withdrawalFacts is the result or the preview of --withdraw.
type withdrawalFacts struct {
	Topic  string `json:"topic"`
	Queue  string `json:"queue"`
	DryRun bool   `json:"dry_run"`
	manage.WithdrawalResult
}

// withdraw previews the withdrawal of a rewind, carries it out if the user agrees, and prints the result. After a
// partial failure it prints what was withdrawn, and also returns the error.
func withdraw(ctx context.Context, c *cli.Call, cl *client.Client, w client.RewindWithdrawal, agree *verb.Consent) error {
	w.Preview = true
	bound, bindErr := verb.BindToPrompt(ctx, cl, agree.Dry, protocol.OpRewindWithdraw, w.Topic, w.Queue)
	result, err := manage.WithdrawRewind(ctx, cl, w)
	if err := cmp.Or(err, bindErr); err != nil {
		return err
	}
	ok, err := agree.Ask(c, w.Queue, describeWithdrawal("This withdraws", w, result))
	if err != nil {
		return err
	}
	if ok {
		w.Preview = false
		result, err = manage.WithdrawRewind(bound, cl, w)
	}
	if err != nil && result == (manage.WithdrawalResult{}) {
		return err
	}
	printed := c.Object(withdrawalFacts{w.Topic, w.Queue, agree.Dry, result}, func(out io.Writer) {
		fmt.Fprintln(out, describeWithdrawal(agree.Verb("withdrew", "would withdraw"), w, result))
	})
	return errors.Join(err, printed)
}

// describeWithdrawal returns a sentence that begins with action, unless there is nothing to withdraw.
func describeWithdrawal(action string, w client.RewindWithdrawal, result manage.WithdrawalResult) string {
	if result == (manage.WithdrawalResult{}) {
		return fmt.Sprintf("the queue %s of %s has no rewind to withdraw", w.Queue, w.Topic)
	}
	text := fmt.Sprintf("%s the rewind of the queue %s of %s", action, w.Queue, w.Topic)
	if result.Waiting > 0 {
		text += "\n  not begun in " + cli.Plural(result.Waiting, "partition")
	}
	if result.Messages > 0 {
		text += "\n  " + cli.Plural(int(result.Messages), "finished job") + " left out of the replay"
	}
	return text
}
