package queues

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// revisionFlag is the value of --revision, a number that the user gives to a version of a schedule's definition, so
// that an older deployment cannot overwrite a newer one. 0 means that none was given.
type revisionFlag uint64

func (f revisionFlag) String() string {
	if f == 0 {
		return ""
	}
	return strconv.FormatUint(uint64(f), 10)
}

func (f *revisionFlag) Set(text string) error {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || settingrules.CheckRevision(n) != nil {
		return errors.New("give a whole number from 1 to 2^53")
	}
	*f = revisionFlag(n)
	return nil
}

// outdatedBy reports whether the broker ignored the command because the schedule has a higher revision, inForce, than
// --revision declared.
func (f revisionFlag) outdatedBy(inForce uint64) bool {
	return settingrules.RevisionComparison{Declared: uint64(f), InForce: inForce}.Outdated()
}

// deleteCron deletes a recurring schedule. If a revision is declared, the broker keeps a schedule that has a higher
// one. The result is then the revision that the name has afterwards, from which the caller sees whether the deletion
// was ignored.
func deleteCron(ctx context.Context, cl *client.Client, topic, name string, declared revisionFlag) (inForce uint64, err error) {
	if declared == 0 {
		return 0, cl.DeleteCron(ctx, topic, name)
	}
	return cl.DeleteCronAtRevision(ctx, topic, name, uint64(declared))
}

// printOutdated reports that cron set or cron rm changed nothing, because the schedule has a higher revision than
// --revision declared.
func printOutdated(c *cli.Call, declared revisionFlag, inForce uint64) error {
	result := struct {
		Result   string `json:"result"`
		Topic    string `json:"topic"`
		Name     string `json:"name"`
		Revision uint64 `json:"revision"`
	}{"outdated", c.Args[0], c.Args[1], inForce}
	warning := settingrules.RevisionComparison{Declared: uint64(declared), InForce: inForce}.Warning()
	return c.Object(result, func(w io.Writer) { fmt.Fprintf(w, "%s of %s: %s\n", result.Name, result.Topic, warning) })
}
