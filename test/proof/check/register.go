package check

import (
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/history"
)

// Access is a commit of a group's offset in one partition, or an answered read of it.
type Access struct {
	Write    bool
	Value    uint64 // no two writes have the same; protocol.NoStop before the first
	Invoked  int64
	Returned int64 // history.NoReturn for a write that may or may not take effect
}

var register = porcupine.Model{
	Init: func() any { return uint64(protocol.NoStop) },
	Step: func(state, input, _ any) (bool, any) {
		a := input.(Access)
		return a.Write || state == a.Value, a.Value
	},
}

// Register checks that the accesses are linearizable. A search that does not finish is a violation too.
func Register(partition uint32, accesses []Access) (found Violations) {
	read := map[uint64]bool{}
	for _, a := range accesses {
		if !a.Write {
			read[a.Value] = true
		}
	}
	var operations []porcupine.Operation
	for _, a := range accesses {
		// An unanswered write that no read saw can be ordered last. Leaving it out keeps the search small.
		if a.Returned != history.NoReturn || read[a.Value] {
			operations = append(operations, porcupine.Operation{Input: a, Call: a.Invoked, Return: a.Returned})
		}
	}
	if result := porcupine.CheckOperationsTimeout(register, operations, time.Minute); result != porcupine.Ok {
		found.add("committed offsets are linearizable", partition, 0, "the result for %d operations is %s", len(operations), result)
	}
	return found
}
