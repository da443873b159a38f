package cluster

import (
	"context"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Supersede implements service.Cluster. Before a request is repeated as attempt a, it records in the metadata that
// the earlier attempts are void. An earlier attempt that is still on its way then cannot take effect after the repeat.
func (f forwarding) Supersede(ctx context.Context, a binding.Attempt) error {
	if f.Superseded(binding.Attempt{Request: a.Request, Number: a.Number - 1}) { // it is recorded already
		return nil
	}
	err := f.n.Propose(ctx, meta.Command{Supersede: a})
	if err != nil { // the repeat itself has not been sent, so it has no effect and can be tried again
		return &protocol.Error{Code: protocol.NoQuorum, Detail: "cannot record that the request is repeated: " + protocol.AsError(err).Detail,
			Hint: "see millrace cluster status"}
	}
	return nil
}

// Superseded implements service.Cluster.
func (f forwarding) Superseded(a binding.Attempt) (superseded bool) {
	f.n.read(func(s *meta.State) { superseded = s.Superseded(a) })
	return superseded
}

// ChangeAccess implements service.Cluster.
func (f forwarding) ChangeAccess(ctx context.Context, change func(*auth.Table) (*auth.Table, error)) error {
	return f.n.changeAccess(binding.With(f.n.life, binding.From(ctx)), change)
}
