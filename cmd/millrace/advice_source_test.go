package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// sourceText is a string in the product's source. Concatenated literals are one text, with %s for each variable part.
type sourceText struct {
	file   string // relative to the repository
	text   string
	isHint bool // it is assigned to something that is called a hint, advice or a remedy
	isHelp bool // it is documentation, and no reaction to what a user did
}

var (
	// A command is whatever follows the program's name, unless it is prose.
	namedCommand = regexp.MustCompile(`(?:^|[^\w./-])millrace ([a-z][a-z-]*\b(?:[^;,|()"\n#.:` + "`" + `]|[.:,]\S)*)`)
	prose        = regexp.MustCompile(`^(after|allows|and|at|broker|does|encrypts|file|gateway|has|is|manual|on|peer|places|producer|protocol|tests|token|waits|` +
		`(queue|topic) (setting|%s of))\b`)

	// Some texts leave out the program's name.
	shortCommand = regexp.MustCompile(`\b((?:dlq|jobs|queues|topics|groups|delay|cron) (?:ls|show|set|rm|create|export|drop|redrive|purge|rewind|seek|cancel))\b`)
	namedFlag    = regexp.MustCompile(`(?:^|[ (])--([a-z][a-z._-]*[a-z])`)
	namedSetting = regexp.MustCompile(`\b(?:(?:set|setting|raise|lower|shorten|larger|without) ([a-z]+[_.][a-z_.]*[a-z])|(?:set|and|=\w+,? or|, or) ([a-z_]+)=)`)
	namedMethod  = regexp.MustCompile(`\b(?:client|protocol)\.([A-Z]\w+)|\b(\w+)\(\)|\b([A-Z]\w+) in the libraries|with ([A-Z][a-z]\w+), (\w+) or (\w+)`)

	hintName = regexp.MustCompile(`(?i)(hint|advice|remedy)$`)
	helpName = regexp.MustCompile(`(?i)(help|examples|prepare|summary|usage)$|^Doc$`)

	// quotedInScript finds the strings of Python and TypeScript, and the comments that may hide quotes.
	quotedInScript = regexp.MustCompile(`(?s:""".*?"""|/\*.*?\*/)|(?:#|//) .*|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|` + "`[^`]*`")
	interpolation  = regexp.MustCompile(`\$?\{[^{}]*\}`)
)

// commands returns the command lines in the text, without the program's name.
func (s sourceText) commands() (lines [][]string) {
	for _, found := range namedCommand.FindAllStringSubmatch(s.text, -1) {
		if !prose.MatchString(found[1]) {
			lines = append(lines, strings.Fields(strings.ReplaceAll(found[1], "%", " %")))
		}
	}
	return lines
}

// isAdvice reports whether the text tells a user what to do about a refusal, a warning or a diagnosis.
func (s sourceText) isAdvice() bool {
	isDocument := strings.HasPrefix(s.text, "#") || strings.HasPrefix(s.text, "usage: ")
	isProgram := strings.Contains(s.text, "{\n")
	isScript := strings.HasPrefix(s.text, "millrace ") && strings.Contains(s.text, " -q") // it prepares an example
	isPart := len(strings.Fields(s.text)) <= 3 && strings.HasPrefix(s.text, "millrace ")  // another text includes it
	if s.isHelp || isDocument || isProgram || isScript || isPart {
		return false
	}
	short := shortCommand.FindStringIndex(s.text)
	namesCommand := len(s.commands()) > 0 || short != nil && short[0] > 0 // a command's own errors begin with its name
	return s.isHint || namesCommand || namedSetting.MatchString(s.text) || namedMethod.MatchString(s.text)
}

// productSource is what the tests of advice need of the source.
type productSource struct {
	texts    []sourceText
	declared map[string]bool // exported names of the Go client and of package protocol, and functions of the other clients
	tests    map[string]bool // the names of the Go tests
}

const repository = "../.."

var notProduct = regexp.MustCompile(`(^|/)(\.\w+|bench|examples|docs|site|bin|dist|node_modules|testdata|testenv|sim|compat|tests)$|_gen\.go$`)

var readSource = sync.OnceValues(func() (*productSource, error) {
	source := &productSource{declared: map[string]bool{}, tests: map[string]bool{}}
	return source, fs.WalkDir(os.DirFS(repository), ".", func(file string, entry fs.DirEntry, err error) error {
		skipped := notProduct.MatchString(file)
		switch {
		case err != nil:
			return err
		case skipped && entry.IsDir():
			return fs.SkipDir
		case skipped || !slices.Contains([]string{".go", ".py", ".ts", ".js"}, filepath.Ext(file)):
			return nil
		}
		content, err := os.ReadFile(filepath.Join(repository, file))
		if err != nil {
			return err
		}
		switch {
		case strings.HasSuffix(file, "_test.go"):
			source.addTests(string(content))
		case strings.HasSuffix(filepath.Dir(file), "test"), strings.Contains("/"+file, "/test/"): // test support
		case filepath.Ext(file) == ".go":
			return source.addGo(file, content)
		default:
			source.addScript(file, string(content))
		}
		return nil
	})
})

func sourceOfProduct(t *testing.T) *productSource {
	source, err := readSource()
	require.NoError(t, err)
	return source
}

// add leaves out what is too short to be a sentence or a command.
func (p *productSource) add(s sourceText) {
	if strings.Contains(s.text, " ") {
		p.texts = append(p.texts, s)
	}
}

func (p *productSource) addTests(content string) {
	for _, rest := range strings.Split(content, "\nfunc Test")[1:] {
		name, _, _ := strings.Cut(rest, "(")
		p.tests["Test"+name] = true
	}
}

var scriptFunction = regexp.MustCompile(`(?m)^\s*(?:export |async |def |function )*(\w+)(?:\(|[(<].*[:{])$`)

func (p *productSource) addScript(file, content string) {
	for _, found := range scriptFunction.FindAllStringSubmatch(content, -1) {
		p.declared[found[1]] = true
	}
	for _, quoted := range quotedInScript.FindAllString(content, -1) {
		isComment := quoted[0] == '#' || quoted[0] == '/' || strings.HasPrefix(quoted, `"""`)
		if !isComment {
			p.add(sourceText{file: file, text: interpolation.ReplaceAllString(quoted[1:len(quoted)-1], "%s")})
		}
	}
}

func (p *productSource) addGo(file string, content []byte) error {
	tree, err := parser.ParseFile(token.NewFileSet(), file, content, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	names := namesOfValues(tree)
	isClient := tree.Name.Name == "client" || tree.Name.Name == "protocol"
	ast.PreorderStack(tree, nil, func(node ast.Node, outer []ast.Node) bool {
		if name, ok := node.(*ast.Ident); ok && isClient && name.IsExported() {
			p.declared[name.Name] = true
		}
		text, isText := textOf(node)
		if !isText {
			_, isField := node.(*ast.Field) // its tag is documentation
			return !isField
		}
		s := sourceText{file: file, text: text}
		for _, part := range append(slices.Clone(outer), node) {
			s.isHint = s.isHint || hintName.MatchString(names[part])
			s.isHelp = s.isHelp || helpName.MatchString(names[part])
		}
		p.add(s)
		return false
	})
	return nil
}

// textOf returns the text of a string literal, or of a concatenation that has one.
func textOf(node ast.Node) (text string, ok bool) {
	switch n := node.(type) {
	case *ast.BasicLit:
		if n.Kind == token.STRING {
			text, err := strconv.Unquote(n.Value)
			return text, err == nil
		}
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			left, leftIsText := textOf(n.X)
			right, rightIsText := textOf(n.Y)
			return left + right, leftIsText || rightIsText
		}
	case *ast.CallExpr:
		if nameOf(n.Fun) == "Sprintf" {
			return textOf(n.Args[0])
		}
	}
	return "%s", false
}

// namesOfValues maps the expressions of a file to the variable, field, parameter or result that gets their value, and its
// functions to their names.
func namesOfValues(file *ast.File) map[ast.Node]string {
	names := map[ast.Node]string{}
	assign := func(to []string, values []ast.Expr) {
		for i := range min(len(to), len(values)) {
			names[values[i]] = to[i]
		}
	}
	parameters := map[string][]string{}
	for _, declaration := range file.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok {
			parameters[f.Name.Name] = fieldNames(f.Type.Params)
		}
	}
	var results []string
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.FuncDecl:
			results = fieldNames(n.Type.Results)
			names[n] = n.Name.Name
		case *ast.ReturnStmt:
			assign(results, n.Results)
		case *ast.KeyValueExpr:
			names[n.Value] = nameOf(n.Key)
		case *ast.AssignStmt:
			assign(namesOf(n.Lhs), n.Rhs)
		case *ast.ValueSpec:
			assign(namesOf(n.Names), n.Values)
		case *ast.CallExpr:
			assign(parameters[nameOf(n.Fun)], n.Args)
			if declaresFlag(n) {
				names[n] = "usage"
			}
		}
	}
	return names
}

func declaresFlag(call *ast.CallExpr) bool {
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok && (nameOf(method.X) == "fs" || strings.HasSuffix(method.Sel.Name, "Var"))
}

func fieldNames(list *ast.FieldList) (names []string) {
	if list == nil {
		return nil
	}
	for _, field := range list.List {
		names = append(names, namesOf(field.Names)...)
	}
	return names
}

func namesOf[E ast.Expr](list []E) (names []string) {
	for _, e := range list {
		names = append(names, nameOf(e))
	}
	return names
}

func nameOf(e ast.Expr) string {
	switch n := e.(type) {
	case *ast.Ident:
		return n.Name
	case *ast.SelectorExpr:
		return n.Sel.Name
	}
	return ""
}
