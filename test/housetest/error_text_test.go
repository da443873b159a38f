package housetest

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

// readsErrorText lists the files that may look into the text of an error, although rpc.Phrase is the place for that.
var readsErrorText = []string{
	// These recognize what only releases up to 0.3.0 send, which can no longer change.
	"protocol/queue.go", "gateway/internal/kafka/group_call.go",
	// These only reword an error, or avoid a repeated word. Packages flag and json have no types for those errors.
	"cmd/millrace/cli/flags.go", "gateway/cmd/millrace-gateway/main.go", "client/recordjson/read.go",
	"client/internal/redrive/stats.go", "client/internal/queue/limited.go", "cmd/millrace/serve/commands.go", "protocol/errors.go",
	"broker/auth/permission/hint.go",
}

var (
	errorText  = regexp.MustCompile(`\.(Error\(\)|Detail|Hint)$`)
	textSearch = regexp.MustCompile(`^(Contains|HasPrefix|HasSuffix|Cut.*|Index|MatchString|FindString.*)$`)
)

// checkErrorText: the product decides by an error's code or type, because a reworded message would otherwise change
// its behavior.
func checkErrorText(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		isSupport := layerOf(s.dir) == 0
		if s.test || isSupport || slices.Contains(readsErrorText, s.path) {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if searchesErrorText(n) {
				findings = append(findings, s.at(n.Pos())+": decide by the error's code or type, or see rpc.Phrase")
			}
			return true
		})
	}
	return findings
}

// searchesErrorText recognizes a search in an error's text, and its comparison with a text that is not empty.
func searchesErrorText(n ast.Node) bool {
	isErrorText := func(e ast.Expr) bool {
		text := types.ExprString(e)
		return errorText.MatchString(text) && !strings.HasSuffix(text, "Metrics.Detail")
	}
	switch n := n.(type) {
	case *ast.CallExpr:
		return textSearch.MatchString(calledMethod(n)) && len(n.Args) > 0 && isErrorText(n.Args[0])
	case *ast.BinaryExpr:
		literal, isLiteral := n.Y.(*ast.BasicLit)
		compares := n.Op == token.EQL || n.Op == token.NEQ
		return compares && isLiteral && literal.Value != `""` && isErrorText(n.X)
	}
	return false
}
