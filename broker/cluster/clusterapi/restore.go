package clusterapi

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol/clusterinfo"
)

// Restore is one topic that is to be restored.
type Restore struct {
	clusterinfo.RestoreBegin
	Name    string
	ID      uint64
	Archive io.Reader

	ToCopy, Copied atomic.Int64 // bytes for other nodes
}

// PreparedRestore is a topic whose files are durable.
type PreparedRestore struct {
	Result clusterinfo.RestoreResult
	// Commit creates the topic in one step. It can be repeated.
	Commit func(context.Context) error
	// Release removes the files that no topic has taken. It is the last call.
	Release func()
}

// Seeder is a Cluster that can start a topic with existing logs.
type Seeder interface {
	// Seed takes over dir, which has the logs of t, and gives each partition of t replicas whose nodes have a durable copy.
	// They keep it for a meta.CreateTopic until release is called.
	Seed(ctx context.Context, r *Restore, t *meta.Topic, dir string) (release func(), err error)
}
