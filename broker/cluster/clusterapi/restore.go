package clusterapi

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// Restore is one topic that is to be restored.
type Restore struct {
	adminwire.RestoreBegin
	Name string
	ID   uint64
	File io.Reader

	ToCopy, Copied atomic.Int64 // bytes for other nodes
}

// PreparedRestore is a topic whose files are durable.
type PreparedRestore struct {
	Result adminwire.RestoreResult
	// Commit creates the topic in one step. It can be repeated.
	Commit func(context.Context) error
	// Release removes the files that no topic has taken. It is the last call.
	Release func()
}
