package millrace_test

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// snippet is a small tree (file → text) and what a rule says about it.
type snippet struct {
	rule  string
	name  string
	files map[string]string
	want  []string // a part of each finding, in order; none = the tree is good
}

const module = `"` + modulePath + `/`

var snippets = []snippet{
	{"layers", "an import of a higher layer",
		map[string]string{
			"internal/base/parse/a.go":       "package parse\nimport _ " + module + "protocol\"\n",
			"internal/broker/partition/a.go": "package partition\nimport _ " + module + "internal/cluster/peer\"\n",
			"storage/log.go":                 "package storage\nimport _ " + module + "broker\"\n",
		}, []string{"parse may not import protocol", "may not import internal/cluster/peer", "storage/log.go:2: storage may not import broker"}},
	{"layers", "the client and the broker's side do not import each other",
		map[string]string{
			"broker/server/a.go": "package server\nimport _ " + module + "client\"\n",
			"client/client.go":   "package client\nimport (\n_ " + module + "protocol\"\n_ " + module + "storage\"\n)\n",
		}, []string{"may not import client", "client/client.go:4: client may not import storage"}},
	{"layers", "a program that links a test kit",
		map[string]string{"cmd/millrace/a.go": "package main\nimport _ " + module + "broker/brokertest\"\n"}, []string{"may not import broker/brokertest"}},
	{"layers", "a directory without a layer",
		map[string]string{"internal/misc/misc.go": "package misc\n", "misc/misc.go": "package misc\n"}, []string{"no layer", "no layer"}},
	{"layers", "downward, within a layer, from a test kit and from tests is allowed",
		map[string]string{
			"broker/broker.go":          "package broker\nimport (\n_ " + module + "storage\"\n_ " + module + "internal/broker/partition\"\n)\n",
			"cmd/millrace/main.go":      "package main\nimport (\n_ " + module + "bench\"\n_ " + module + "broker/server\"\n)\n",
			"internal/api/httpapi/a.go": "package httpapi\nimport _ " + module + "client\"\n",
			"client/client_test.go":     "package client\nimport _ " + module + "broker/brokertest\"\n",
			"broker/brokertest/real.go": "package brokertest\nimport (\n_ " + module + "broker/server\"\n_ " + module + "client\"\n)\n",
		}, nil},

	{"modules", "a module that is not on the list",
		map[string]string{"client/a.go": "package client\nimport _ \"golang.org/x/sync/errgroup\"\n"}, []string{"golang.org/x/sync/errgroup"}},
	{"modules", "testify outside of tests",
		map[string]string{"client/a.go": "package client\nimport _ \"github.com/stretchr/testify/require\"\n"}, []string{"testify"}},
	{"modules", "C", map[string]string{"storage/a.go": "package storage\nimport \"C\"\n"}, []string{`"C"`}},
	{"modules", "the listed ones and the standard library",
		map[string]string{
			"storage/a.go":      "package storage\nimport (\n\"net/http\"\n\"golang.org/x/sys/unix\"\n\"github.com/cespare/xxhash/v2\"\n)\n",
			"storage/a_test.go": "package storage\nimport \"github.com/stretchr/testify/require\"\n",
		}, nil},

	{"pure packages", "a pure package that opens files",
		map[string]string{"broker/config/a.go": "package config\nimport (\n\"os\"\n\"net/netip\"\n)\n"}, []string{`may not import "os"`}},
	{"pure packages", "the broker may", map[string]string{"broker/a.go": "package broker\nimport \"net\"\n"}, nil},

	{"clock at the edges", "storage and a state machine read the clock",
		map[string]string{
			"storage/a.go":      "package storage\nimport \"time\"\nfunc (l *Log) f() { g(time.Now) }\n",
			"broker/queue/a.go": "package queue\nimport \"time\"\nvar x = time.Since(time.Time{})\n",
		}, []string{"broker/queue/a.go:3", "storage/a.go:3"}},
	{"clock at the edges", "server, disk and tests may",
		map[string]string{
			"broker/server/a.go":  "package server\nimport \"time\"\nvar x = time.Now()\n",
			"storage/vfs/a.go":    "package vfs\nimport \"time\"\nvar x = time.Now()\n",
			"storage/a_test.go":   "package storage\nimport \"time\"\nvar x = time.Now()\n",
			"storage/duration.go": "package storage\nimport \"time\"\nvar x = time.Second\n",
		}, nil},

	{"ignored errors", "thrown away without a reason, or not looked at",
		map[string]string{"storage/a.go": "package storage\nfunc f() {\n_ = g()\n_, _ = g()\n// reason above\n_ = x.Close()\nx.Sync()\n}\n"},
		[]string{"storage/a.go:3", "storage/a.go:4", "storage/a.go:6", "error of Sync"}},
	{"ignored errors", "with a reason, and what is no call",
		map[string]string{
			"storage/a.go":      "package storage\nvar _ = g()\nfunc f() error {\n_ = x.Close() // only read from\n_ = y\nn, _ := g()\nreturn x.Sync()\n}\n",
			"storage/a_test.go": "package storage\nfunc f() {\n_ = g()\n}\n",
		}, nil},

	{"published variables", "assigned to afterwards",
		map[string]string{"client/a.go": "package client\nfunc f(err error) {\np.CompareAndSwap(nil, &err)\nerr = *p.Load()\n}\n"},
		[]string{"client/a.go:4"}},
	{"published variables", "assigned to before, or in another function",
		map[string]string{"client/a.go": "package client\nfunc f(err error) {\nerr = g(err)\np.Store(&err)\n}\nfunc g(err error) {\nerr = nil\n}\n"}, nil},

	{"global hooks", "declared, or set by another package",
		map[string]string{
			"storage/a.go": "package storage\nvar hook func()\nvar Hook Callback\n",
			"broker/a.go":  "package broker\nimport \"" + modulePath + "/storage\"\nfunc init() {\nstorage.Hook = f\n}\n",
		}, []string{"storage/a.go:2", "broker/a.go:4"}},
	{"global hooks", "a table, and a field of a local variable",
		map[string]string{
			"storage/a.go": "package storage\nvar Table = func() []int { return nil }()\n",
			"broker/a.go":  "package broker\nimport \"" + modulePath + "/storage\"\nfunc f(storage T) {\nstorage.Hook = g\n}\n",
		}, nil},

	{"doc comments", "each sort of name",
		map[string]string{"client/a.go": "package client\nfunc F() {}\ntype T struct{}\nfunc (t *T) M() {}\nvar V, w int\nconst (\nC = 1\n// D is.\nD = 2\n\nE = 3\n)\n"},
		[]string{"exported F", "exported T", "exported M", "exported V", "exported C", "exported E"}},
	{"doc comments", "documented, hidden, explained by an interface, or in a program",
		map[string]string{
			"client/a.go":      "package client\n// F is.\nfunc F() {}\nfunc g() {}\ntype t struct{}\nfunc (t) M() {}\n// T is.\ntype T int\nfunc (T) String() string\nconst (\nC = 1 // is\n)\n// All of them.\nvar (\nD = 1\n)\nconst (\n// E and G are.\nE = iota\nG\n)\n",
			"cmd/x/main.go":    "package main\nfunc F() {}\n",
			"client/gen.go":    "// Code generated by x. DO NOT EDIT.\n\npackage client\nfunc F() {}\n",
			"client/x_test.go": "package client\nfunc F() {}\n",
		}, nil},
}

func treeOf(t *testing.T, files map[string]string) []*source {
	t.Helper()
	root := fstest.MapFS{}
	for name, text := range files {
		root[name] = &fstest.MapFile{Data: []byte(text)}
	}
	tree, err := readTree(root)
	require.NoError(t, err)
	return tree
}

func TestEachHouseRuleFindsItsBreachAndNothingElse(t *testing.T) {
	failed := map[string]bool{}
	for _, s := range snippets {
		t.Run(s.rule+"/"+s.name, func(t *testing.T) {
			tree := treeOf(t, s.files)
			for _, r := range rules {
				if r.name != s.rule {
					continue
				}
				findings := r.check(tree)
				require.Len(t, findings, len(s.want), strings.Join(findings, "\n"))
				for i := range s.want {
					require.Contains(t, findings[i], s.want[i])
				}
				failed[r.name] = failed[r.name] || len(s.want) > 0
			}
		})
	}
	for _, r := range rules {
		require.True(t, failed[r.name], "no snippet makes the rule %q fail", r.name)
	}
}

func TestTreeLeavesOutWhatIsNotTheModules(t *testing.T) {
	tree := treeOf(t, map[string]string{
		"a.go": "package a\n", "testdata/b.go": "not Go", "x/testdata/c.go": "not Go", ".git/d.go": "not Go", "bin/e.go": "not Go",
		"bench/peers/go.mod": "module peers\n", "bench/peers/f.go": "package peers\n", "bench/g.go": "package bench\n", "README.md": "text",
	})
	require.Len(t, tree, 2)
	require.Equal(t, "a.go", tree[0].path)
	require.Equal(t, "bench/g.go", tree[1].path)
	_, err := readTree(fstest.MapFS{"a.go": &fstest.MapFile{Data: []byte("no Go")}})
	require.Error(t, err)
}
