package health

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHoldsAreNamedWithinRightsAndLimits(t *testing.T) {
	all := func(string) bool { return true }
	only := func(want string) func(string) bool { return func(name string) bool { return name == want } }
	holds := []Hold{{Topic: "a", Name: []byte("q"), Compaction: true}, {Topic: "b", Name: []byte("r")}}
	const (
		first  = "queue q holds back the compaction of topic a; run its workers, or discard its jobs with: millrace queues purge a q; if it is abandoned: millrace queues rm a q; see millrace topics show a"
		second = "a queue holds back the retention of topic b; run its workers, or discard its jobs with: millrace queues purge b QUEUE; if it is abandoned: millrace queues rm b QUEUE; see millrace topics show b"
		others = "queues or transactions that are not shown hold back compaction or retention"
	)
	require.Equal(t, []string{first, second}, Reader{all, only("q"), all, nil, true}.Holds(holds))
	require.Equal(t, []string{first, others}, Reader{only("a"), all, all, nil, true}.Holds(holds))
	require.Equal(t, []string{first}, Reader{only("a"), all, all, nil, false}.Holds(holds))
	require.Equal(t, append(slices.Repeat([]string{first}, MaxNamed), others), Reader{all, all, all, nil, false}.Holds(slices.Repeat(holds[:1], MaxNamed+1)))
}

func TestTransactionalIDOfAHoldNeedsItsOwnRight(t *testing.T) {
	all := func(string) bool { return true }
	none := func(string) bool { return false }
	holds := []Hold{{Topic: "a", Name: []byte("id"), Transaction: true}}
	const rest = " holds back the retention of topic a; see millrace transactions ls --topic a"
	require.Equal(t, []string{`the transaction of "id"` + rest}, Reader{all, none, all, nil, true}.Holds(holds))
	require.Equal(t, []string{"a transaction" + rest}, Reader{all, all, none, nil, true}.Holds(holds))
}
