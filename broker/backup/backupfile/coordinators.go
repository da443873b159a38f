package backupfile

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Selects reports whether a backup or restore of the topics in only needs a topic. An empty list selects all. The
// transaction coordinators are always needed, because they have the outcomes of the others' transactions.
func Selects(only []string, topic string) bool {
	return len(only) == 0 || topic == txn.Topic || slices.Contains(only, topic)
}

// partialTransactions warns of what a restore of single topics cannot prevent.
const partialTransactions = "the source has used transactions, and only the selected topics return to the time of the backup: a later " +
	"transaction that also wrote to other topics, or committed offsets there, keeps only those parts"

// planTransactions decides who ends the transactions that were open at the time of the backup. If the whole broker is
// restored as it was, the transaction coordinators are restored too, and end those transactions themselves. Otherwise
// the coordinators' state would not match the topics, so their topic is taken out of the result, and the report tells
// the caller what it needs to end the transactions.
func (r *restorer) planTransactions() {
	report := &r.report
	coordinatorsAt := slices.IndexFunc(report.Topics, func(t catalog.Topic) bool { return t.Name == txn.Topic })
	// The backup has the coordinators' topic, all topics keep their IDs, and it is not one surviving node's copy.
	if coordinatorsAt >= 0 && len(r.Only) == 0 && !r.NewIDs && !report.Head.Survivor {
		report.KeepsCoordinators = true
		return
	}
	if len(r.Only) > 0 && (coordinatorsAt >= 0 || r.mayBeOpen) {
		report.Notes = append(report.Notes, partialTransactions)
	}
	// The logs and coordinators name topics by the IDs that they had in the backup, so the caller needs those.
	if r.mayBeOpen {
		report.FormerIDs = map[uint64]uint64{}
		for _, t := range r.topics {
			report.FormerIDs[t.id] = t.was.id
		}
	}
	if coordinatorsAt >= 0 {
		report.Coordinators = catalog.Dir(txn.Topic, report.Topics[coordinatorsAt].ID)
		report.Topics = slices.Delete(report.Topics, coordinatorsAt, coordinatorsAt+1)
		report.Partitions = slices.DeleteFunc(report.Partitions, func(p PartitionCopy) bool { return p.Topic == txn.Topic })
	}
}
