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

// Ask describes the action and asks the user to type a name; ok means to proceed.
//
// Errors: the name did not match.
func (a *Consent) Ask(c *cli.Call, name, what string) (ok bool, err error) {
	if a.Dry || a.yes {
		return a.yes && !a.Dry, nil
	}
	fmt.Fprintf(c.Stderr, "%s\nType %s to continue: ", what, name)
	line, err := bufio.NewReader(io.LimitReader(c.Stdin, 4*protocol.MaxName)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	if line = strings.TrimSpace(line); line != name {
		return false, fmt.Errorf("%q is not the name; nothing was done (--yes does not ask)", line)
	}
	return true, nil
}

// Verb chooses the word for what was done, or would be.
func (a *Consent) Verb(done, would string) string {
	if a.Dry {
		return would
	}
	return done
}
