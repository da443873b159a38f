package main

import (
	"go/token"
	"strings"
)

// fuzzTargets writes a table of all messages for the tests of package protocol, and a fuzz target for each. It leaves
// out unexported types, and the broker's own packages, which those tests would otherwise have to compile.
func fuzzTargets(declared []*typeDecl) *output {
	out := newOutput("protocol_test", "")
	var names []string
	out.line("// declaredMessages returns an empty value of each message, by its name.")
	out.line("func declaredMessages() map[string]message {\nreturn map[string]message{")
	for _, d := range declared {
		if d.directive != "message" || !token.IsExported(d.name) || strings.HasPrefix(d.pkg.dir, "broker/") {
			continue
		}
		name := d.layoutName()
		// A message without a row in the table of layouts gets its package as a prefix, to keep the names distinct.
		if !d.listed() {
			name = upperFirst(d.pkg.name) + d.name
		}
		names = append(names, name)
		out.line("%q: new(%s),", name, out.qualify(d.pkg.dir, d.name))
	}
	out.line("}\n}\n")
	for _, name := range names {
		out.line("func Fuzz%s(f *%s) { fuzzMessage(f, %[1]q) }", name, out.standard("testing", "F"))
	}
	return out
}
