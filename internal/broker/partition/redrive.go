package partition

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/broker/partition/logread"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// A frame that is redriven to one subscription names it in its prelude. Such a frame is marked, so every other queue
// is told to skip it when it is appended, and again on replay.

// checkRedriven refuses runs that are addressed to a subscription which the partition does not have, because no queue
// would deliver them. state.mu is held.
func (p *Partition) checkRedriven(runs []storage.Entry) error {
	if flagsOf(runs)&protocol.FlagTicket == 0 {
		return nil
	}
	for i := range runs {
		err := logread.EachFrame(runs[i].Run.Bytes, func(f protocol.Frame) error {
			prelude := f.Prelude()
			if generation, ok := prelude.RedrivenTo(); ok && p.state.queues[generation] == nil {
				return p.served.At(&protocol.Error{Code: protocol.UnknownSubscription,
					Detail: fmt.Sprintf("topic %s has no queue of generation %d", p.topic.Name(), generation)})
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for _, q := range p.state.queues { // so that an idle queue does not collect ranges to skip
		q.extend(p.Visible().Offset)
	}
	return p.rt.RaiseFormat()
}
