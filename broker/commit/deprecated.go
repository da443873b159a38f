// Package commit batches the offset commits of a partition and fences old owners.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
//
// Deprecated: it is part of the broker's implementation. These names remain for compatibility.
package commit

import "github.com/millrace-mq/millrace/internal/broker/partition"

// MaxGroups bounds the groups of one partition.
const MaxGroups = partition.MaxGroups

// Commits appends to a Log, answers a Committer and fences a Claim.
type (
	Commits   = partition.Commits
	Committer = partition.Committer
	Claim     = partition.Claim
	Log       = partition.CommitLog
)
