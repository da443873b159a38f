package main

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"slices"
	"strings"
)

const directivePrefix = "//wire:"

// module parses the packages of a source tree on demand.
type module struct {
	tree      fs.FS
	positions token.FileSet
	packages  map[string]*sourcePackage // by directory
}

// sourcePackage is the hand-written part of a package, without its tests.
type sourcePackage struct {
	dir, name string
	types     []*typeDecl     // in source order
	methods   map[string]bool // as Type.Method
	mentions  map[string]bool // the identifiers in its source
}

// typeDecl is a named type.
type typeDecl struct {
	name string
	pkg  *sourcePackage
	file *ast.File
	spec *ast.TypeSpec
	doc  string

	directive string // message, part, or empty
	options   options
	shape     *shape // set by scan if it has a directive
	nested    bool   // it is also decoded as a part of another structure; set by generate
}

// has reports whether the type has a hand-written method.
func (d *typeDecl) has(method string) bool { return d.pkg.methods[d.name+"."+method] }

// listed reports whether the type is a row of annotate.Messages.
func (d *typeDecl) listed() bool { return d.directive != "" && !d.options.has("unlisted") }

func (d *typeDecl) layoutName() string { return cmp.Or(d.options["name"], d.name) }

// options are those of a directive or a field's tag. One without a value maps to the empty string.
type options map[string]string

func (o options) has(key string) bool {
	_, found := o[key]
	return found
}

// The valid options. Those that end in = need a value.
var (
	directiveOptions = []string{"name=", "unlisted", "label=", "reuse", "nested", "as=", "max="}
	fieldOptions     = []string{"-", "name=", "means=", "max=", "item=", "rename=", "omit=", "inline", "prefix=", "flag", "alias"}
)

// parseOptions parses a comma-separated list of "key" and "key=value". In valid, a key that takes a value is listed
// with its "=".
func parseOptions(text string, valid []string) (options, error) {
	parsed := options{}
	if text == "" {
		return parsed, nil
	}
	for option := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(option, "=")
		if !slices.Contains(valid, strings.TrimSuffix(option, value)) || strings.HasSuffix(option, "=") {
			return nil, fmt.Errorf("invalid option %q; use %s", option, strings.Join(valid, ", "))
		}
		parsed[key] = value
	}
	return parsed, nil
}

// scan walks the module and returns every type with a //wire: directive, with its encoding resolved. It parses only the
// packages whose text has such a directive, and those that they refer to. It also returns the paths of the existing
// generated codec files, so that the caller can remove those that are no longer needed.
func (m *module) scan() (declared []*typeDecl, generated []string, err error) {
	var dirs []string
	err = fs.WalkDir(m.tree, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && !m.inModule(name):
			return fs.SkipDir
		case entry.Name() == codecFile:
			generated = append(generated, name)
		case isHandWritten(name):
			text, err := fs.ReadFile(m.tree, name)
			if bytes.Contains(text, []byte("\n"+directivePrefix)) && !slices.Contains(dirs, path.Dir(name)) {
				dirs = append(dirs, path.Dir(name))
			}
			return err
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	for _, dir := range dirs {
		pkg, err := m.load(dir)
		if err != nil {
			return nil, nil, err
		}
		for _, d := range pkg.types {
			if d.directive == "" {
				continue
			}
			if d.shape, err = m.resolveNamed(d, nil, nil); err != nil {
				return nil, nil, err
			}
			declared = append(declared, d)
		}
	}
	return declared, generated, nil
}

// inModule leaves out hidden directories, test data, build results and other modules.
func (m *module) inModule(dir string) bool {
	_, noModuleFile := fs.Stat(m.tree, path.Join(dir, "go.mod"))
	name := path.Base(dir)
	return noModuleFile != nil && name[0] != '.' && !slices.Contains([]string{"testdata", "node_modules", "bin", "data"}, name)
}

func isHandWritten(name string) bool {
	return path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && path.Base(name) != codecFile
}

// load parses the hand-written files of the package in dir, once.
func (m *module) load(dir string) (*sourcePackage, error) {
	if pkg := m.packages[dir]; pkg != nil {
		return pkg, nil
	}
	entries, err := fs.ReadDir(m.tree, dir)
	if err != nil {
		return nil, err
	}
	pkg := &sourcePackage{dir: dir, methods: map[string]bool{}, mentions: map[string]bool{}}
	for _, entry := range entries {
		if name := path.Join(dir, entry.Name()); isHandWritten(name) {
			if err := m.loadFile(pkg, name); err != nil {
				return nil, err
			}
		}
	}
	m.packages[dir] = pkg
	return pkg, nil
}

// loadFile adds a file's types, method names and identifiers to pkg, and applies each directive to the type that it
// documents.
func (m *module) loadFile(pkg *sourcePackage, name string) error {
	text, err := fs.ReadFile(m.tree, name)
	if err != nil {
		return err
	}
	file, err := parser.ParseFile(&m.positions, name, text, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	pkg.name = file.Name.Name
	for node := range ast.Preorder(file) {
		if identifier, ok := node.(*ast.Ident); ok {
			pkg.mentions[identifier.Name] = true
		}
	}
	documented := map[*ast.CommentGroup]*typeDecl{}
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			if decl.Recv != nil {
				pkg.methods[baseName(decl.Recv.List[0].Type)+"."+decl.Name.Name] = true
			}
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				if spec, ok := spec.(*ast.TypeSpec); ok {
					doc := cmp.Or(spec.Doc, decl.Doc)
					documented[doc] = &typeDecl{name: spec.Name.Name, pkg: pkg, file: file, spec: spec, doc: doc.Text()}
					pkg.types = append(pkg.types, documented[doc])
				}
			}
		}
	}
	for _, group := range file.Comments {
		for _, comment := range group.List {
			if err := m.applyDirective(comment, documented[group]); err != nil {
				return err
			}
		}
	}
	return nil
}

// applyDirective marks d if the comment is a directive. d is nil if the comment belongs to no type.
func (m *module) applyDirective(comment *ast.Comment, d *typeDecl) (err error) {
	text, isDirective := strings.CutPrefix(comment.Text, directivePrefix)
	if !isDirective {
		return nil
	}
	if d == nil || d.directive != "" {
		return m.errorAt(comment, "a directive belongs in the comment of a type, once")
	}
	d.directive, text, _ = strings.Cut(text, " ")
	if d.directive != "message" && d.directive != "part" {
		return m.errorAt(comment, "unknown directive %q; use message or part", d.directive)
	}
	if d.options, err = parseOptions(text, directiveOptions); err != nil {
		return m.errorAt(comment, "%v", err)
	}
	return nil
}

// lookUp finds a type that the file of d names. It returns nil for a type from outside the module.
func (m *module) lookUp(d *typeDecl, qualifier, name string) (*typeDecl, error) {
	pkg := d.pkg
	if qualifier != "" {
		dir := importedDir(d.file, qualifier)
		if dir == "" {
			return nil, nil
		}
		var err error
		if pkg, err = m.load(dir); err != nil {
			return nil, err
		}
	}
	for _, candidate := range pkg.types {
		if candidate.name == name {
			return candidate, nil
		}
	}
	return nil, nil
}

// importedDir returns the directory of the module's package that a file imports under a name, or the empty string.
func importedDir(file *ast.File, name string) string {
	for _, spec := range file.Imports {
		dir, inModule := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), modulePath+"/")
		if inModule && path.Base(dir) == name {
			return dir
		}
	}
	return ""
}

// baseName returns the name of a receiver's type or of an embedded field.
func baseName(expr ast.Expr) string {
	switch expr := expr.(type) {
	case *ast.StarExpr:
		return baseName(expr.X)
	case *ast.SelectorExpr:
		return expr.Sel.Name
	case *ast.Ident:
		return expr.Name
	}
	return ""
}

func (m *module) errorAt(node ast.Node, format string, args ...any) error {
	return fmt.Errorf("%s: %s", m.positions.Position(node.Pos()), fmt.Sprintf(format, args...))
}
