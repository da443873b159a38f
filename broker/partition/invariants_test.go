package partition

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/log/appender"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
)

func init() { invariants.Enable() }

func TestBrokenRulesPanicInTests(t *testing.T) {
	for violation, breakRule := range map[string]func(st *state){
		"control records were encoded, but not appended": func(st *state) {
			st.out = protocol.AppendControl(nil, protocol.ControlNoop, nil, nil)
			defer func() { st.out = nil }()
			st.Unlock()
		},
		"the state is used without its lock": func(st *state) {
			st.Unlock()
			st.feed(nil)
		},
		"messages are appended as control records": func(st *state) {
			_, err := st.part.appender.Append(appender.State, false, batchOf(t, protocol.Prelude{}))
			require.NoError(t, err)
		},
	} {
		st := openPartition(t).lockState()
		require.PanicsWithValue(t, "broken invariant: "+violation, func() { breakRule(st) })
		st.Unlock()
	}
}
