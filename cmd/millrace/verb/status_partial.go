package verb

import (
	"errors"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

// GroupsMissing is the notice for a list of groups while manage.GroupsIncomplete is true.
const GroupsMissing = "groups may be missing, because a partition's leader does not answer"

// Omitted returns the error with which a listing ends if view made it skip unavailable partitions, or nil if it skipped
// none. If the cause is a missing leader, the error has the exit code of a timeout, as if the command had waited for
// one.
func Omitted(view *manage.Availability) error {
	err := view.Err()
	if errors.Is(err, protocol.NoQuorum) {
		return cli.WithCode(cli.ExitTimeout, err)
	}
	return err
}

// WarnIfStale warns, even with -q, if the node that answered cannot reach a majority of its cluster. Such a node still
// answers some commands from its own copy of the metadata, which may be out of date.
func WarnIfStale(c *cli.Call, view *manage.Availability) {
	if view.Stale {
		c.Alert("this node cannot reach a majority, so its answer may be incomplete or out of date; see millrace cluster status")
	}
}
