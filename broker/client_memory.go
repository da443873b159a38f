package broker

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
)

// Clients returns the budget for what the clients of all listeners hold.
func (b *Broker) Clients() *clientmem.Budget { return b.clients }

// newClientBudget returns the memory budget for clients: what remains of the process's memory limit after the logs of
// an in-memory broker and the state of the partitions. The default budget for state is half of what those logs leave,
// so twice that default is the amount to share.
func (b *Broker) newClientBudget() *clientmem.Budget {
	withoutLogs := 2 * budget.Default(memlimit.Current(), b.InMemory())
	return clientmem.New(withoutLogs, b.rt.Memory.Used)
}

// lendToClients moves memory between two budgets. When many clients need more than their part, the default budget for
// state shrinks by that amount, and it grows again when they have left.
func (b *Broker) lendToClients() {
	borrowed := b.clients.Borrowed()
	if before := b.lent.Swap(borrowed); before > 0 || borrowed > 0 {
		b.rt.Memory.SetLimit(b.memoryBudget(b.live.Load().StateBytes))
	}
}

// clientWarnings says that the memory for clients is nearly used up.
func (b *Broker) clientWarnings() []health.Warning {
	percent := b.clients.Percent()
	if percent < clientmem.WarningPercent {
		return nil
	}
	return []health.Warning{{
		Text: fmt.Sprintf("the memory for clients is %d %% full: they hold %s of %s (refusals so far: %d)",
			percent, mebibytes(b.clients.Used()), mebibytes(b.clients.Limit()), b.clients.Refusals()),
		Advice: "new clients are refused near 100 %; " + clientmem.Advice,
	}}
}

func (b *Broker) clientStats() []protocol.Stat {
	return []protocol.Stat{
		{Name: "client_memory_bytes", Value: uint64(b.clients.Used())},
		{Name: "client_memory_limit_bytes", Value: uint64(b.clients.Limit())},
		{Name: "client_memory_refusals", Value: b.clients.Refusals()},
		{Name: "buffer_memory_bytes", Value: uint64(b.clients.InFlight())},
		{Name: "buffer_memory_limit_bytes", Value: uint64(b.clients.InFlightLimit())},
		{Name: "buffer_memory_refusals", Value: b.clients.BufferRefusals()},
	}
}
