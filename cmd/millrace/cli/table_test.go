package cli

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestNumericLookingIDIsLeftAligned(t *testing.T) {
	for _, id := range []string{"f699030050286ebe", "9699030050286ebe", "9699030050286123"} {
		table := NewTextTable()
		table.Add([]string{"MEMBER", "BEHIND"})
		table.Add([]string{id, "3s"})
		assert.Equal(t, "MEMBER            BEHIND\n"+id+"      3s\n", table.String())
	}
}
