package nodeop_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

func reserved(op protocol.Opcode) bool { return op >= 0xB0 && op <= 0xB4 || op >= 0xC4 && op <= 0xFF }

func TestClientOpcodesAvoidReservedNumbers(t *testing.T) {
	for _, spec := range protocol.Opcodes {
		require.False(t, reserved(spec.Opcode), "%s has a number that is reserved for use between nodes", spec.Name)
	}
}

func TestNodeOpcodesAreReservedAndDistinct(t *testing.T) {
	file, err := parser.ParseFile(token.NewFileSet(), "nodeop.go", nil, 0)
	require.NoError(t, err)
	names := map[protocol.Opcode]string{}
	for node := range ast.Preorder(file) {
		if spec, ok := node.(*ast.ValueSpec); ok {
			n, err := strconv.ParseUint(spec.Values[0].(*ast.BasicLit).Value, 0, 16)
			require.NoError(t, err)
			op, name := protocol.Opcode(n), spec.Names[0].Name
			require.True(t, reserved(op), "%s is outside the reserved ranges", name)
			require.Empty(t, names[op], "%s has the number of another opcode", name)
			names[op] = name
		}
	}
	require.Equal(t, "Attach", names[nodeop.Attach])
}
