package status

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/partial"
)

// GroupsMissing is the notice for a list of groups while GroupsIncomplete is true.
const GroupsMissing = "groups may be missing, because a partition's leader does not answer"

// GroupsIncomplete reports whether the broker says that it may omit groups or their topics.
func GroupsIncomplete(ctx context.Context, cl *client.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return partial.GroupsIncomplete(ctx, cl)
}
