package workload

import (
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// accountOf translates the last minute of a queue for the model.
func (w *jobs) accountOf(q *activity.Queue) model.Account {
	m := q.LastMinute
	balance := func(b activity.Balance) model.Balance {
		return model.Balance{Before: int(b.Before), Added: int(b.Added), Removed: int(b.Removed), Now: int(b.Now)}
	}
	a := model.Account{
		Covered:   time.Duration(m.Seconds * float64(time.Second)),
		Jobs:      balance(m.Jobs),
		Leases:    balance(m.Leases),
		Lines:     map[string]int{},
		Unsettled: int(q.Ready + q.Leased + q.Retrying),
		Leased:    int(q.Leased),
		Idle:      q.State == activity.Idle,
	}
	for _, section := range m.Sections {
		for _, line := range section.Lines {
			name := section.Name + "." + line.Name
			a.Lines[name] = int(line.Count)
			a.Lines[section.Name+".total"] += int(line.Count)
			if line.Count > 0 {
				w.Reach("account " + name)
			}
		}
	}
	return a
}
