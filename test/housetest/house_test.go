package housetest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const modulePath = "github.com/millrace-mq/millrace"

// source is one parsed Go file.
type source struct {
	path      string // from the root of the module, with slashes
	dir       string // "." for the root
	test      bool   // *_test.go
	generated bool
	fset      *token.FileSet
	file      *ast.File
}

// at returns "path:line" of a node's beginning.
func (s *source) at(p token.Pos) string { return fmt.Sprintf("%s:%d", s.path, s.fset.Position(p).Line) }

// line returns the line of a position.
func (s *source) line(p token.Pos) int { return s.fset.Position(p).Line }

var generatedLine = regexp.MustCompile(`(?m)^// Code generated .* DO NOT EDIT\.$`)

// parseSource reads one file of the tree from its text.
func parseSource(name, text string) (*source, error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	return &source{
		path: name, dir: path.Dir(name), test: strings.HasSuffix(name, "_test.go"),
		generated: generatedLine.MatchString(text),
		fset:      fset, file: file,
	}, nil
}

// readTree parses every Go file of the module below root: not testdata, not
// build results, not hidden directories, not modules of their own other than the gateway.
func readTree(root fs.FS) ([]*source, error) {
	var tree []*source
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			return skipDir(root, name, entry.Name())
		}
		if path.Ext(name) != ".go" {
			return nil
		}
		text, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		s, err := parseSource(name, string(text))
		if err == nil {
			tree = append(tree, s)
		}
		return err
	})
	return tree, err
}

func skipDir(root fs.FS, name, base string) error {
	if name == "." || name == "gateway" {
		return nil
	}
	if base == "testdata" || base == "bin" || base == "data" || base[0] == '.' || base[0] == '_' {
		return fs.SkipDir
	}
	if _, err := fs.Stat(root, path.Join(name, "go.mod")); err == nil {
		return fs.SkipDir
	}
	return nil
}

// TestHouse holds the whole tree to the rules. Each subtest is one rule.
func TestHouse(t *testing.T) {
	tree, err := readTree(system.Repository("../.."))
	require.NoError(t, err)
	require.NotEmpty(t, tree)
	for _, r := range rules {
		t.Run(r.name, func(t *testing.T) {
			for _, finding := range r.check(tree) {
				t.Error(finding)
			}
		})
	}
}

// typeName returns the name of a receiver's type without star and parameters.
func typeName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return typeName(e.X)
	case *ast.IndexExpr:
		return typeName(e.X)
	case *ast.IndexListExpr:
		return typeName(e.X)
	case *ast.Ident:
		return e.Name
	}
	return "?"
}
