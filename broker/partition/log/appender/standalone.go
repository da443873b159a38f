package appender

import (
	"context"
	"math"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/storage"
)

// Standalone returns the Writer of a partition without replicas.
func Standalone(log *storage.Log) clusterapi.Writer { return standalone{log} }

// standalone adapts a log without replicas to clusterapi.Writer, so that a partition uses the same code with and
// without a cluster. Its Raft term is always 1, and a frame is committed once it is durable. The methods about
// followers have nothing to do, and the log's OnDurable option takes the place of OnCommit.
type standalone struct{ *storage.Log }

func (standalone) Term() uint32                        { return 1 }
func (w standalone) Committed() (uint64, error)        { return w.Durable().Index, nil }
func (standalone) OnCommit(func())                     {}
func (w standalone) Barrier(ctx context.Context) error { return w.Sync(ctx) }
func (standalone) Replicated() uint64                  { return math.MaxUint64 }
func (standalone) Holders(uint64) []string             { return nil }
func (standalone) FilesChanged()                       {}
