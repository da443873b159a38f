package budget

// publishersShare divides the budget into the part that publishers can use whatever readers hold. The state can exceed
// the budget by that much.
const publishersShare = 4

// ofReaders lists the kinds that grow with the queues and groups of readers.
var ofReaders = [...]Kind{Keys, Priorities, Leases, Groups, JobIndexes, Queues}

// refusesPublishes reports whether a lack of room for the kind refuses publishers.
func (k Kind) refusesPublishes() bool {
	return k == IDs || k == Delays || k == Schedules || k == TransactionalIDs
}

// guaranteedRoom returns by how much the topic may grow for publishes, however much memory consumers hold. It applies
// the usual allowance to the publishers' share of the budget, and leaves out the state of queues and groups. The result
// can be negative.
func (a *Account) guaranteedRoom() int64 {
	held, readers := a.topic.used.Load(), int64(0)
	for _, kind := range ofReaders {
		held -= a.topic.byKind[kind].Load()
		readers += a.budget.Bytes(kind)
	}
	limit := a.budget.Limit()
	free := min(a.budget.Free(), a.followersFree.Load()) - (limit - limit/publishersShare) + readers
	return allowance(IDs, held, free) - held
}
