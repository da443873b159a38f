package sim

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/test/sim/workload"
)

// pairReport returns a table that says in how many seeds each feature met each setting, limit and action.
func pairReport(reached map[string]int) string {
	var table strings.Builder
	fmt.Fprintf(&table, "%-20s", "seeds with")
	for _, f := range workload.Features() {
		fmt.Fprintf(&table, "%9s", f)
	}
	for _, c := range workload.Circumstances() {
		fmt.Fprintf(&table, "\n%-20s", c.Name)
		for _, f := range workload.Features() {
			fmt.Fprintf(&table, "%9d", reached[workload.Pair(f, c.Name)])
		}
	}
	return table.String()
}
