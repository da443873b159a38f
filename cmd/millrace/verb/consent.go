package verb

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

// Consent handles the confirmation of irreversible actions.
type Consent struct{ yes, Dry bool }

// ConsentFlags registers --yes and --dry-run; done says what is done, as in "removed".
func ConsentFlags(fs *flag.FlagSet, done string) *Consent {
	var a Consent
	fs.BoolVar(&a.yes, "yes", false, "do not ask for confirmation")
	fs.BoolVar(&a.Dry, "dry-run", false, "show what would be "+done+", and do nothing")
	return &a
}

// Given reports whether the action proceeds without a question.
func (a *Consent) Given() bool { return a.yes && !a.Dry }

// Ask prints what, which describes an irreversible action, and asks the user to confirm by typing name; ok means to
// proceed. With --yes it proceeds without asking. With --dry-run it returns false and no error, so that the caller can
// report what it would have done.
//
// Errors: the answer is missing or is not the name.
func (a *Consent) Ask(c *cli.Call, name, what string) (ok bool, err error) {
	if a.Dry || a.yes {
		return a.Given(), nil
	}
	fmt.Fprintf(c.Stderr, "%s\nType %s to continue: ", what, name)
	line, err := bufio.NewReader(io.LimitReader(c.Stdin, 4*protocol.MaxName)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	atTerminal := cli.IsTerminal(c.Stdin)
	// End the prompt's line, unless the user's Enter key has done so.
	if !atTerminal || err != nil {
		fmt.Fprintln(c.Stderr)
	}
	switch answer := strings.TrimSpace(line); {
	case answer == name:
		return true, nil
	case line == "" && !atTerminal:
		return false, errors.New("this needs a confirmation, but standard input is not a terminal; nothing was done (add --yes to confirm)")
	case answer == "":
		return false, fmt.Errorf("no answer was given; nothing was done (type %s, or add --yes)", name)
	default:
		return false, fmt.Errorf("the answer was %q, not %q; nothing was done", answer, name)
	}
}

// Preview describes an action that affects whatever has arrived by the time it runs, such as a deletion.
type Preview struct {
	Text     string
	Messages uint64 // that the action affects
}

// AskCounted is Ask for such an action. After the answer it calls recount, and asks once more if the action has grown.
// That question adds the sentence unlimited, which must say that further messages are affected too, because on a busy
// topic no number would hold until the answer.
func (a *Consent) AskCounted(c *cli.Call, name string, shown Preview, unlimited string, recount func() (Preview, error)) (ok bool, err error) {
	ok, err = a.Ask(c, name, shown.Text)
	if !ok || a.yes {
		return ok, err
	}
	now, err := recount()
	if err != nil {
		return false, err
	}
	if now.Messages <= shown.Messages {
		return true, nil
	}
	return a.Ask(c, name, "Nothing was done yet, because this now affects more than was shown.\n"+now.Text+"\n"+unlimited)
}

// Verb chooses the word for what was done, or would be.
func (a *Consent) Verb(done, would string) string {
	if a.Dry {
		return would
	}
	return done
}
