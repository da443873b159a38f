package partition

import (
	"context"

	"github.com/millrace-mq/millrace/protocol/binding"
)

// End returns where the log ends now, so that a destructive request such as a purge can be limited to the messages that
// exist at this moment. Every acknowledged message is before that end, and no later one can be.
func (p *Core) End(ctx context.Context) (binding.End, error) {
	log, err := p.partLog.Ready()
	if err != nil {
		return binding.End{}, err
	}
	end := log.Written()
	if p.partLog.Replicated() { // another leader can replace what is not committed
		if _, err := p.partLog.ReadBarrier(ctx); err != nil {
			return binding.End{}, err
		}
		end = log.Visible()
	}
	return binding.End{Known: true, Offset: end.Offset, Index: end.Index}, nil
}

// lockBound locks a queue for an operator's change. It fails if the queue was created after the request was issued, so
// that a delayed request cannot hit a new queue of the same name. See package binding.
func (o openedQueue) lockBound(ctx context.Context) (*queueState, error) {
	q, err := o.lock(o.part.openStateForChange)
	if err != nil {
		return nil, err
	}
	if err := binding.From(ctx).CheckVersion(o.id.name, uint64(q.generation)); err != nil {
		q.state.Unlock()
		return nil, err
	}
	return q, nil
}
