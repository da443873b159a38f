package meta

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestLoginsAreBoundedAndSurviveASnapshot(t *testing.T) {
	s := New(Genesis{Nodes: []Node{{ID: 1}}})
	for i := range MaxLogins - 1 {
		s.logins = append(s.logins, Login{ID: strconv.Itoa(i), User: strconv.Itoa(i), Expires: 10})
	}
	add := func(id string, now int64) error {
		_, err := s.Apply(&Command{AddLogin: &AddLogin{Login{ID: id, User: "u", Credential: "token a", Expires: now + 10}, now}})
		return err
	}
	require.NoError(t, add("last", 5))
	require.ErrorIs(t, add("refused", 9), protocol.Quota)
	require.NoError(t, add("new", 10))

	restored, err := FromSnapshot(s.Snapshot())
	require.NoError(t, err)
	require.Equal(t, []Login{{"last", "u", "token a", 15}, {"new", "u", "token a", 20}}, restored.logins)
}
