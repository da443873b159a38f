package activity

import (
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/display"
)

// Rule is a rule of queues that can be suspended, in most cases for lack of memory for the backlog.
type Rule string

// The rules that can be suspended.
const (
	RuleFair            Rule = "fair"
	RuleIndependentKeys Rule = "independent_keys" // with a limit for each key, a busy key holds up no other
	RuleKeyLimit        Rule = "key_limit"        // the limits for each key count all jobs of a key together
	RuleKeyRate         Rule = "key_rate"         // the steps of a flow count toward the rate of its key
	RuleLatest          Rule = "latest"
	RuleOrder           Rule = "order" // the members of batches wait for their turn like other jobs
	RulePriorities      Rule = "priorities"
)

var consequences = map[Rule]string{
	RuleFair:            "keys far back in the backlog get no turn",
	RuleIndependentKeys: "jobs wait behind busy keys of other jobs",
	RuleKeyLimit:        "the limits for each key hold only within each partition",
	RuleKeyRate:         "steps without a key are not limited",
	RuleLatest:          "jobs run although newer ones should replace them",
	RuleOrder:           "parts and callbacks go before other jobs",
	RulePriorities:      "some jobs count as normal",
}

// Describe returns the name of the rule, and what its suspension leads to.
func (r Rule) Describe() string {
	consequence, known := consequences[r]
	if !known { // a newer node may know more rules
		return string(r)
	}
	return string(r) + " (" + consequence + ")"
}

// mergeRules returns the rules that are in either list, sorted.
func mergeRules(a, b []Rule) []Rule {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// suspendedClause returns the clause that names the queue's rules which are not being enforced now, with their causes
// and consequences, or "". RuleKeyLimit and RuleKeyRate are worded separately, because no shortage causes them.
func (e *evidence) suspendedClause() string {
	var clauses []string
	hasOwnClause := func(r Rule) bool { return r == RuleKeyLimit || r == RuleKeyRate }
	others := slices.DeleteFunc(slices.Clone(e.Suspended), hasOwnClause)
	if len(others) > 0 {
		clauses = append(clauses, shortageClause(others))
	}
	if slices.Contains(e.Suspended, RuleKeyLimit) {
		clauses = append(clauses, "batches have steps whose keys belong to other partitions, which suspends the rule "+RuleKeyLimit.Describe())
	}
	if slices.Contains(e.Suspended, RuleKeyRate) {
		clauses = append(clauses, "under latest, steps inherit no key, which suspends the rule "+RuleKeyRate.Describe())
	}
	return strings.Join(clauses, "; ")
}

// shortageClause names rules that are suspended for lack of memory or disk space.
func shortageClause(suspended []Rule) string {
	if slices.Equal(suspended, []Rule{RuleOrder}) {
		return "open batches are short of memory or disk space, which suspends the rule " + RuleOrder.Describe()
	}
	var rules []string
	for _, rule := range suspended {
		rules = append(rules, rule.Describe())
	}
	return "the backlog has outgrown the broker's memory budget or arrives too fast, which suspends the " +
		display.Plural(len(rules), "rule ", "rules ") + strings.Join(rules, " and ")
}
