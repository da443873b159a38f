// Command generate writes the listings of the tree that it is compiled in to the directory TESTDATA.
// testdata/make-listings.sh runs it inside the newest release.
//
//	generate TREE BINARY TESTDATA
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/test/compat"
)

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: generate TREE BINARY TESTDATA")
		os.Exit(2)
	}
	if err := generate(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, "generate:", err)
		os.Exit(1)
	}
}

func generate(tree, binary, testdata string) (err error) {
	dir, err := os.MkdirTemp("", "compat")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	packages, errAPI := compat.LoadPackages(tree)
	commands, errCommands := compat.Commands(binary, dir)
	session, errSession := compat.Session(binary, binary, dir)
	if err := errors.Join(errAPI, errCommands, errSession); err != nil {
		return err
	}
	listings := map[string]compat.Listing{
		"api.txt": compat.API(packages, nil), "tables.txt": compat.Tables(), "commands.txt": commands, "session.txt": session,
	}
	for name, l := range listings {
		if err := os.WriteFile(filepath.Join(testdata, name), []byte(l.String()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
