package housetest

import (
	"fmt"
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const queueDir = "broker/queue"

// exitDeciders are the functions of package queue that may decide that a message ends, or name the queue's exit.
var exitDeciders = []string{
	// The exit, and the functions that carry out a SETTLE record.
	"exitWaiting", "exitUntouched", "transition",
	// A worker's verdict.
	"SettleWithLimitReader", "PlanAcks", "AckUnleased", "Reclaim",
	// A dead letter, or damage.
	"markDead", "Died", "Bury",
	// A limit of the queue.
	"Expire", "expireAlike", "Trim",
	// A confirmed removal. The setting latest uses Discard too.
	"Cancel", "CancelRange", "Discard", "Purge", "PurgeDying",
	// The queue owes the message no run.
	"KeepOut", "settleSkips", "SkipRepeats",
}

// exitCallers lists, for each method that ends messages without a worker's verdict or a dead letter, the files below
// broker/partition that may call it.
var exitCallers = map[string][]string{
	// Recovery, and acks that a transaction or the other queue of the same dead letters has received.
	"ApplySettle": {"replay.go", "transactions.go", "dead_letter_pair.go"},
	"AckUnleased": {"settle.go"},
	// The letter is durable; or the message is damaged, so that it can have none.
	"Died": {"letters.go"},
	"Bury": {"damage.go"},
	// A limit of the queue.
	"Expire": {"queue.go"},
	"Vanish": {"queue.go"},
	"Retire": {"retention.go"},
	"Trim":   {"expired.go", "replay.go"},
	// A confirmed removal.
	"Cancel":      {"operator.go", "flows/cancel.go"},
	"CancelRange": {"flows/cancel.go"},
	// The second file publishes the callback again later. The third replaces a dead letter by a newer one of its job.
	"Discard":    {"operator.go", "flows/callbacks.go", "letters.go"},
	"PurgeDying": {"filters_backlog.go"},
	"Purge":      {"purge.go"},
	// The queue owes the message no run. Skip is not listed, because it affects no message that the queue has taken.
	"KeepOut":     {"filters.go"},
	"SkipRepeats": {"rewind_withdrawal.go"},
}

const exitRule = `a job ends only by a verdict, a dead letter, a limit of its queue or a confirmed removal; see "An unfinished job has one exit" in docs/contributing/architecture.md`

// checkExits: only exit.go settles or counts a queue's messages, and only the places listed above decide on that.
func checkExits(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if s.test || !strings.HasPrefix(s.dir+"/", "broker/") {
			continue
		}
		for _, decl := range s.file.Decls {
			f, isFunc := decl.(*ast.FuncDecl)
			ast.Inspect(decl, func(n ast.Node) bool {
				var breaks bool
				if s.dir == queueDir {
					mayDecide := isFunc && slices.Contains(exitDeciders, f.Name.Name)
					breaks = bypassesExit(path.Base(s.path), n) || !mayDecide && decidesExit(n)
				} else {
					files, ends := exitCallers[methodOfMachine(n)]
					breaks = ends && !slices.Contains(files, strings.TrimPrefix(s.path, "broker/partition/"))
				}
				if breaks {
					findings = append(findings, fmt.Sprintf("%s: %s", s.at(n.Pos()), exitRule))
				}
				return true
			})
		}
	}
	return findings
}

// exitState lists the fields that say which messages have left a queue, with the files that may change them. A rewind and
// a restore copy them from an earlier state.
var exitState = map[string][]string{
	"acked":   {"exit.go", "restore.go", "rewind.go"},
	"dead":    {"exit.go", "restore.go", "rewind.go"},
	"expired": {"exit.go", "restore.go", "rewind.go"},
	"floor":   {"bitmap.go", "restore.go"},
}

// bypassesExit recognizes code in a file of package queue that does the work of the exit itself.
func bypassesExit(file string, n ast.Node) bool {
	var changed []ast.Expr
	switch n := n.(type) {
	case *ast.CallExpr:
		return file != "exit.go" && slices.Contains([]string{"markSettled", "countExit"}, calledMethod(n))
	case *ast.AssignStmt:
		changed = n.Lhs
	case *ast.IncDecStmt:
		changed = []ast.Expr{n.X}
	}
	return slices.ContainsFunc(changed, func(e ast.Expr) bool {
		files, guarded := exitState[selectedName(e)]
		return guarded && !slices.Contains(files, file)
	})
}

// decidesExit recognizes a call of the exit, and a verb that ends messages as a value. Comparing a verb is harmless.
func decidesExit(n ast.Node) bool {
	isEnd := func(e ast.Expr) bool {
		return slices.Contains([]string{"SettledAcked", "SettledDead", "SettledExpired"}, selectedName(e))
	}
	switch n := n.(type) {
	case *ast.CallExpr:
		return strings.HasPrefix(calledMethod(n), "exit") || slices.ContainsFunc(n.Args, isEnd)
	case *ast.AssignStmt:
		return slices.ContainsFunc(n.Rhs, isEnd)
	case *ast.KeyValueExpr:
		return isEnd(n.Value)
	}
	return false
}

var queueMachine = regexp.MustCompile(`\b[mM]achine(\(\))?$`)

// methodOfMachine returns the name that n selects from a queue's state machine, or "".
func methodOfMachine(n ast.Node) string {
	if sel, ok := n.(*ast.SelectorExpr); ok && queueMachine.MatchString(types.ExprString(sel.X)) {
		return sel.Sel.Name
	}
	return ""
}

// selectedName returns b of the expression a.b, or "".
func selectedName(e ast.Expr) string {
	if sel, ok := e.(*ast.SelectorExpr); ok {
		return sel.Sel.Name
	}
	return ""
}

func TestOtherWaysOutOfAQueueAreRefused(t *testing.T) {
	for file, statements := range map[string][]string{
		"broker/queue/other.go": {
			"q.markSettled(1, 2)", "q.expired++", "q.floor = 9", "q.exit(CausePurged, p)",
			"q.apply(&protocol.Settled{Verb: protocol.SettledAcked})", "s.Verb = protocol.SettledExpired",
		},
		"broker/partition/filters.go":     {"q.machine.ApplySettle(&acks, now)", "q.machine.Trim(9)"},
		"broker/partition/flows/other.go": {"q.owner.Machine().Discard(1, reason, now, rec)"},
	} {
		for _, statement := range statements {
			s, err := parseSource(file, "package p\nfunc other() { "+statement+" }")
			require.NoError(t, err)
			require.Len(t, checkExits([]*source{s}), 1, statement)
		}
	}
}
