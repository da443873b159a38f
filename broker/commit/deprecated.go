// Package commit batches the offset commits of a partition and fences old owners.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package commit

import "github.com/millrace-mq/millrace/internal/broker/partition/commits"

// MaxGroups bounds the groups of one partition.
const MaxGroups = commits.MaxGroups

// Commits appends to a Log, answers a Committer and fences a Claim.
type (
	Commits   = commits.Commits
	Committer = commits.Committer
	Claim     = commits.Claim
	Log       = commits.CommitLog
)
