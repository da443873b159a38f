package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// Records lists the JSON field names of every struct in a source tree, and the columns of every table that a
// command prints with literal names. It covers the output that Session cannot provoke, such as reports of benchmarks.
// A line has no Go name, so that private types can be renamed and moved.
func Records(tree fs.FS) (Listing, error) {
	l := Listing{}
	err := fs.WalkDir(tree, ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir() && name != "." && !inProduct(tree, name):
			return fs.SkipDir
		case e.IsDir() || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		text, err := fs.ReadFile(tree, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for n := range ast.Preorder(file) {
			if names := recordFields(n); len(names) > 0 {
				slices.Sort(names)
				l.add("%s", strings.Join(names, " "))
			}
		}
		return nil
	})
	return l, err
}

// inProduct leaves out hidden directories, test data, this package and other modules.
func inProduct(tree fs.FS, dir string) bool {
	_, noModule := fs.Stat(tree, path.Join(dir, "go.mod"))
	return noModule != nil && !strings.HasPrefix(path.Base(dir), ".") && path.Base(dir) != "testdata" && dir != "internal/compat"
}

func recordFields(n ast.Node) (names []string) {
	switch n := n.(type) {
	case *ast.StructType:
		for _, f := range n.Fields.List {
			if name, _, _ := strings.Cut(reflect.StructTag(literal(f.Tag)).Get("json"), ","); name != "" && name != "-" {
				names = append(names, name)
			}
		}
	case *ast.AssignStmt: // columns := []string{…}, for Rows(columns...)
		if left, ok := n.Lhs[0].(*ast.Ident); ok && left.Name == "columns" {
			if list, ok := n.Rhs[0].(*ast.CompositeLit); ok {
				names = literals(list.Elts)
			}
		}
	case *ast.CallExpr:
		if callee, ok := n.Fun.(*ast.SelectorExpr); ok && callee.Sel.Name == "Rows" {
			names = literals(n.Args)
		}
	}
	return names
}

func literals(list []ast.Expr) (texts []string) {
	for _, e := range list {
		if lit, ok := e.(*ast.BasicLit); ok && literal(lit) != "" {
			texts = append(texts, literal(lit))
		}
	}
	return texts
}

// literal is the value of a string literal, and empty for anything else.
func literal(lit *ast.BasicLit) string {
	if lit == nil {
		return ""
	}
	text, _ := strconv.Unquote(lit.Value)
	return text
}

// MissingRecords returns the records of the release that today lacks. One that is listed in grown may have gained
// fields: all of its own must be in one new record. Without that list, an unrelated record could hide a renamed field.
func MissingRecords(release, grown, today Listing) []string {
	return slices.DeleteFunc(Missing(release, today), func(record string) bool {
		return grown[record] && slices.ContainsFunc(Missing(today, release), func(candidate string) bool {
			has := strings.Fields(candidate)
			return !slices.ContainsFunc(strings.Fields(record), func(name string) bool { return !slices.Contains(has, name) })
		})
	})
}
