package housetest

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// rule is one house rule: it returns a line for each breach.
type rule struct {
	name  string
	check func(tree []*source) []string
}

var rules = []rule{
	{"layers", checkLayers},
	{"modules", checkModules},
	{"pure packages", checkPure},
	{"clock at the edges", checkClock},
	{"one way to append", checkAppends},
	{"one way to a queue", checkQueueLookups},
	{"one exit from a queue", checkExits},
	{"ignored errors", checkIgnored},
	{"text of errors", checkErrorText},
	{"published variables", checkPublished},
	{"global hooks", checkHooks},
	{"doc comments", checkDocs},
}

// layers is the order of imports, from the top: a package may import its own layer and those below it. A package
// belongs to the longest entry that its path starts with.
var layers = [][]string{
	{"test", "gateway/test", "broker/brokertest"},
	{"gateway"},
	{".", "cmd", "bench", "deploy"},
	{"broker/node"},
	{"api", "broker/backup"},
	{"broker/cluster"},
	{"broker", "broker/backup/backupfile", "broker/cluster/meta", "broker/cluster/clusterapi", "broker/cluster/leadercall"},
	{"client"},
	{"storage"},
	{"protocol"},
	{"internal"},
}

// layerOf returns the position in layers of a package's directory, or -1.
func layerOf(dir string) int {
	for {
		layer := slices.IndexFunc(layers, func(entries []string) bool { return slices.Contains(entries, dir) })
		if dir = path.Dir(dir); layer >= 0 || dir == "." {
			return layer
		}
	}
}

// mayImport adds one rule to the order: the client and the broker's side share only the wire format and what is below it.
func mayImport(from, to int) bool {
	client := layerOf("client")
	switch {
	case from == client:
		return to >= client && to != layerOf("storage")
	case to == client:
		return from <= layerOf("api")
	}
	return to >= from
}

// imported is one import of a file.
type imported struct {
	name string
	pos  token.Pos
}

func imports(s *source) []imported {
	var found []imported
	for _, spec := range s.file.Imports {
		if name, err := strconv.Unquote(spec.Path.Value); err == nil {
			found = append(found, imported{name, spec.Pos()})
		}
	}
	return found
}

// checkLayers: a package imports nothing from a layer above its own. Tests may import anything.
func checkLayers(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		from := layerOf(s.dir)
		if from < 0 {
			findings = append(findings, s.path+": the directory belongs to no layer; see docs/contributing/architecture.md")
			continue
		}
		for _, i := range imports(s) {
			if dir, inside := moduleDir(i.name); inside && !s.test && !mayImport(from, layerOf(dir)) {
				findings = append(findings, fmt.Sprintf("%s: %s may not import %s", s.at(i.pos), s.dir, dir))
			}
		}
	}
	return findings
}

// moduleDir returns the directory of a package of this module.
func moduleDir(importPath string) (string, bool) {
	if importPath == modulePath {
		return ".", true
	}
	return strings.CutPrefix(importPath, modulePath+"/")
}

// modules that the code may use, and those that only tests may.
var (
	allowedModules = []string{"golang.org/x/sys", "github.com/edsrzf/mmap-go", "github.com/cespare/xxhash/v2"}
	testModules    = []string{"github.com/stretchr/testify"}
)

// assertingHelpers are the packages of test support that may use the modules for tests.
var assertingHelpers = []string{"test/testenv/behavior", "test/testenv/disktest", "test/testenv/clustertest", "test/testenv/waits", "test/testenv/postgres"}

// checkModules: nothing but the standard library and the listed modules. The gateway has its own go.mod.
func checkModules(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if strings.HasPrefix(s.path, "gateway/") {
			continue
		}
		allowed := allowedModules
		if s.test || slices.Contains(assertingHelpers, s.dir) {
			allowed = slices.Concat(allowedModules, testModules)
		}
		if s.dir == "broker/cluster/replica" {
			allowed = slices.Concat(allowed, []string{"go.etcd.io/raft/v3"})
		}
		for _, i := range imports(s) {
			first, _, _ := strings.Cut(i.name, "/")
			_, inside := moduleDir(i.name)
			standard := !strings.Contains(first, ".") && i.name != "C"
			if !standard && !inside && !slices.ContainsFunc(allowed, func(m string) bool { return i.name == m || strings.HasPrefix(i.name, m+"/") }) {
				findings = append(findings, fmt.Sprintf("%s: import of %q, which is not on the list of modules", s.at(i.pos), i.name))
			}
		}
	}
	return findings
}

// pure are the state machines, codecs and tables. They do no I/O and do not read the clock.
var pure = []string{
	"broker/auth", "broker/config", "broker/diagnosis/activity", "broker/partition/producers/producerstate", "broker/group", "broker/metrics", "broker/queue", "broker/partition/delays/delaystate", "broker/partition/traces/trace",
	"broker/wait", "broker/group/classic", "broker/partition/cron/cronstate", "broker/partition/ids/idstate", "broker/cluster/meta", "broker/partition/txn/txnidstate", "broker/partition/txn/txnstate",
}

// impureProtocol are the packages below protocol that read a connection or files. All others there are pure.
var impureProtocol = []string{"protocol/authn", "protocol/wiregen"}

// pureFiles matches the state machines that share a package with their drivers.
var pureFiles = regexp.MustCompile(`^(api/lease/picker|broker/partition/env/wall_clock)`)

func isPure(s *source) bool {
	isMessages := strings.HasPrefix(s.dir, "protocol/") && !slices.Contains(impureProtocol, s.dir)
	return slices.Contains(pure, s.dir) || isMessages || pureFiles.MatchString(s.path)
}

// checkPure: a pure package imports neither the system nor storage.
func checkPure(tree []*source) []string {
	impure := regexp.MustCompile(`^(os|os/.*|net|net/http.*|net/rpc.*|syscall|io/ioutil|log/slog|golang\.org/x/sys/.*|github\.com/edsrzf/.*|.*/millrace/storage.*)$`)
	var findings []string
	for _, s := range tree {
		if s.test || !isPure(s) {
			continue
		}
		for _, i := range imports(s) {
			if impure.MatchString(i.name) {
				findings = append(findings, fmt.Sprintf("%s: %s is pure and may not import %q", s.at(i.pos), s.dir, i.name))
			}
		}
	}
	return findings
}

// uses lists the positions where s names any of the identifiers of a package.
func uses(s *source, importPath string, names ...string) []ast.Node {
	local := ""
	for _, spec := range s.file.Imports {
		if spec.Path.Value != strconv.Quote(importPath) {
			continue
		}
		local = path.Base(importPath)
		if spec.Name != nil {
			local = spec.Name.Name
		}
	}
	var found []ast.Node
	ast.Inspect(s.file, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok {
			if x, ok := sel.X.(*ast.Ident); ok && local != "" && x.Name == local && slices.Contains(names, sel.Sel.Name) {
				found = append(found, n)
			}
		}
		return true
	})
	return found
}

// checkClock: storage, the broker's core and the pure packages are given the time.
func checkClock(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		inStorage := layerOf(s.dir) == layerOf("storage") && s.dir != "storage/vfs" && s.dir != "storage/diskwatch" // they face the system
		inCore := s.dir == "broker" || s.dir == "broker/diagnosis/meter" || strings.HasPrefix(s.dir, "broker/partition")
		if s.test || !inStorage && !inCore && !isPure(s) {
			continue
		}
		for _, n := range uses(s, "time", "Now", "Since", "Until") {
			findings = append(findings, s.at(n.Pos())+": the clock is read here; take the time as an argument or through an injected now")
		}
	}
	return findings
}

// checkAppends: the parts of a partition read a storage.Log, but only the appender calls its methods that append.
func checkAppends(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if s.test || !strings.HasPrefix(s.dir, "broker/partition") || strings.HasSuffix(s.dir, "/appender") {
			continue
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok && appendsToLog(call) {
				findings = append(findings, s.at(n.Pos())+": append through package appender")
			}
			return true
		})
	}
	return findings
}

var logOrWriter = regexp.MustCompile(`\b(log|Log\(\)|Storage|writer|w)\.\w+$`)

// appendsToLog recognizes the methods of storage.Log and clusterapi.Writer by their names, receivers and two arguments.
func appendsToLog(call *ast.CallExpr) bool {
	named := slices.Contains([]string{"Append", "AppendMixed", "Stage"}, calledMethod(call))
	return named && logOrWriter.MatchString(types.ExprString(call.Fun)) && len(call.Args) == 2
}

// checkQueueLookups: a request reaches a queue through openQueue, which waits for its backfill and its filter. Only the
// methods of state, which run under the lock and apply records, may look one up themselves.
func checkQueueLookups(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if s.test || s.dir != "broker/partition" || path.Base(s.path) == "entrance.go" {
			continue
		}
		for _, decl := range s.file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && f.Recv != nil && typeName(f.Recv.List[0].Type) == "state" {
				continue
			}
			ast.Inspect(decl, func(n ast.Node) bool {
				if looksUpQueue(n) {
					findings = append(findings, s.at(n.Pos())+": reach a queue through openQueue")
				}
				return true
			})
		}
	}
	return findings
}

// looksUpQueue recognizes a lookup by generation, a call of findQueue, and the comparison in a search by name.
func looksUpQueue(n ast.Node) bool {
	isName := func(e ast.Expr) bool { return strings.HasSuffix(types.ExprString(e), ".spec.Name") }
	isConstant := func(e ast.Expr) bool { return strings.HasPrefix(types.ExprString(e), "settingrules.") }
	switch n := n.(type) {
	case *ast.IndexExpr:
		return strings.HasSuffix(types.ExprString(n.X), ".queues")
	case *ast.CallExpr:
		return calledMethod(n) == "findQueue"
	case *ast.BinaryExpr:
		compares := n.Op == token.EQL || n.Op == token.NEQ
		return compares && (isName(n.X) || isName(n.Y)) && !isConstant(n.Y)
	}
	return false
}

// mustUse are calls whose error decides whether data is safe.
var mustUse = []string{"Sync", "Fsync", "Fdatasync", "Truncate", "Ftruncate", "Rename"}

// checkIgnored: "_ = call()" needs a reason as a comment on its line, and a
// sync, a truncation or a rename is never a statement of its own.
func checkIgnored(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if s.test {
			continue
		}
		commented := make(map[int]bool)
		for _, group := range s.file.Comments {
			commented[s.line(group.Pos())] = true
		}
		ast.Inspect(s.file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.AssignStmt:
				if discardsCall(n) && !commented[s.line(n.End())] {
					findings = append(findings, s.at(n.Pos())+": a result is thrown away without a reason (a comment on the same line)")
				}
			case *ast.ExprStmt:
				if name := calledMethod(n.X); slices.Contains(mustUse, name) {
					findings = append(findings, fmt.Sprintf("%s: the error of %s is not looked at", s.at(n.Pos()), name))
				}
			}
			return true
		})
	}
	return findings
}

// discardsCall reports whether a assigns a call to nothing but blanks.
func discardsCall(a *ast.AssignStmt) bool {
	for _, left := range a.Lhs {
		if name, ok := left.(*ast.Ident); !ok || name.Name != "_" {
			return false
		}
	}
	return slices.ContainsFunc(a.Rhs, func(e ast.Expr) bool {
		_, ok := ast.Unparen(e).(*ast.CallExpr)
		return ok
	})
}

func calledMethod(e ast.Expr) string {
	if call, ok := e.(*ast.CallExpr); ok {
		if method, ok := call.Fun.(*ast.SelectorExpr); ok {
			return method.Sel.Name
		}
	}
	return ""
}

// checkPublished: a variable whose address went into an atomic pointer is read by others without a lock, and is
// not assigned to further down. The race detector sees that only in the few runs in which another goroutine reads it just then.
func checkPublished(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		published := make(map[string]bool)
		ast.Inspect(s.file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				clear(published)
			case *ast.CallExpr:
				if slices.Contains([]string{"Store", "Swap", "CompareAndSwap"}, calledMethod(n)) && len(n.Args) > 0 {
					if address, ok := n.Args[len(n.Args)-1].(*ast.UnaryExpr); ok && address.Op == token.AND {
						published[types.ExprString(address.X)] = true
					}
				}
			case *ast.AssignStmt:
				for _, left := range n.Lhs {
					if name := types.ExprString(left); n.Tok != token.DEFINE && published[name] {
						findings = append(findings, fmt.Sprintf("%s: %s is assigned to after its address was published", s.at(n.Pos()), name))
					}
				}
			}
			return true
		})
	}
	return findings
}

// checkHooks: packages are connected by arguments and interfaces. No package-level variable is a function, and no
// package but main assigns to a variable of another.
func checkHooks(tree []*source) []string {
	var findings []string
	variables := make(map[string][]string) // by directory
	for _, s := range tree {
		for _, decl := range s.file.Decls {
			d, ok := decl.(*ast.GenDecl)
			if !ok || d.Tok != token.VAR || s.test {
				continue
			}
			for _, spec := range d.Specs {
				v := spec.(*ast.ValueSpec)
				for _, name := range v.Names {
					variables[s.dir] = append(variables[s.dir], name.Name)
				}
				if _, isFunc := v.Type.(*ast.FuncType); isFunc {
					findings = append(findings, fmt.Sprintf("%s: %s is a global function variable", s.at(v.Pos()), v.Names[0]))
				}
			}
		}
	}
	for _, s := range tree {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if a, ok := n.(*ast.AssignStmt); ok {
				for _, left := range a.Lhs {
					pkg, name, _ := strings.Cut(types.ExprString(left), ".")
					for _, i := range imports(s) {
						if dir, _ := moduleDir(i.name); path.Base(dir) == pkg && slices.Contains(variables[dir], name) {
							findings = append(findings, fmt.Sprintf("%s: assignment to %s.%s, a variable of another package", s.at(left.Pos()), pkg, name))
						}
					}
				}
			}
			return !s.test && s.file.Name.Name != "main"
		})
	}
	return findings
}

// selfExplained are methods whose interface says what they do.
var selfExplained = []string{"Error", "String", "Unwrap", "Is", "Len", "Less", "Swap", "Close", "MarshalJSON", "UnmarshalJSON", "MarshalText", "UnmarshalText"}

// checkDocs: what other packages can see has a doc comment.
func checkDocs(tree []*source) []string {
	var findings []string
	for _, s := range tree {
		if s.test || s.generated || s.file.Name.Name == "main" {
			continue
		}
		for _, decl := range s.file.Decls {
			for _, name := range undocumented(s, decl) {
				findings = append(findings, fmt.Sprintf("%s: exported %s has no doc comment", s.at(name.Pos()), name.Name))
			}
		}
	}
	return findings
}

// undocumented lists the exported names of a declaration without a comment of
// their own, behind them, or above their group or block of lines.
func undocumented(s *source, decl ast.Decl) []*ast.Ident {
	switch d := decl.(type) {
	case *ast.FuncDecl:
		method := d.Recv != nil
		if d.Doc == nil && d.Name.IsExported() &&
			(!method || ast.IsExported(typeName(d.Recv.List[0].Type)) && !slices.Contains(selfExplained, d.Name.Name)) {
			return []*ast.Ident{d.Name}
		}
	case *ast.GenDecl:
		if d.Doc == nil {
			return undocumentedSpecs(s, d.Specs)
		}
	}
	return nil
}

func undocumentedSpecs(s *source, specs []ast.Spec) []*ast.Ident {
	var found []*ast.Ident
	covered := 0 // last line of a block that begins with a comment
	for _, spec := range specs {
		var names []*ast.Ident
		documented := false
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			names, documented = []*ast.Ident{spec.Name}, spec.Doc != nil || spec.Comment != nil
		case *ast.ValueSpec:
			names, documented = spec.Names, spec.Comment != nil
			if spec.Doc != nil || s.line(spec.Pos()) == covered+1 && covered > 0 {
				covered, documented = s.line(spec.End()), true
			}
		}
		if i := slices.IndexFunc(names, (*ast.Ident).IsExported); i >= 0 && !documented {
			found = append(found, names[i])
		}
	}
	return found
}
