package partition

import (
	"context"

	"github.com/millrace-mq/millrace/internal/message/binding"
)

// End returns an end that covers every acknowledged message, and below which no later message can be stored.
func (p *Core) End(ctx context.Context) (binding.End, error) {
	log, err := p.served.Ready()
	if err != nil {
		return binding.End{}, err
	}
	end := log.Written()
	if p.served.Replicated() { // another leader can replace what is not committed
		if _, err := p.served.ReadBarrier(ctx); err != nil {
			return binding.End{}, err
		}
		end = log.Visible()
	}
	return binding.End{Known: true, Offset: end.Offset, Index: end.Index}, nil
}

// boundQueue returns the subscription that a request names, unless it is newer than the request.
func (st *state) boundQueue(ctx context.Context, name string) (*queueState, error) {
	q := st.queueNamed(name)
	if q == nil {
		return nil, NoSubscription(st.part.topic.Name(), name)
	}
	return q, binding.From(ctx).CheckVersion(name, uint64(q.generation))
}
