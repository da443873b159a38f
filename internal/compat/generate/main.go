// Command generate writes the listings of the tree that it is compiled in. testdata/make-listings.sh runs it
// inside the release. Each LISTING is a file of facts from another program, which is added to the file of the same name
// in TESTDATA.
//
//	generate VERSION TREE BINARY TESTDATA [LISTING...]
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/millrace-mq/millrace/internal/compat"
)

func main() {
	if len(os.Args) < 5 {
		fmt.Fprintln(os.Stderr, "usage: generate VERSION TREE BINARY TESTDATA [LISTING...]")
		os.Exit(2)
	}
	if err := generate(os.Args[1], os.Args[2], os.Args[3], os.Args[4], os.Args[5:]); err != nil {
		fmt.Fprintln(os.Stderr, "generate:", err)
		os.Exit(1)
	}
}

func generate(version, tree, binary, testdata string, others []string) (err error) {
	i := slices.IndexFunc(compat.Releases, func(r compat.Release) bool { return r.Version == version })
	if i < 0 {
		return fmt.Errorf("%s is not in releases.txt", version)
	}
	release := compat.Releases[i]
	dir, err := os.MkdirTemp("", "compat")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	packages, errAPI := compat.LoadPackages(tree)
	records, errRecords := compat.Records(os.DirFS(tree))
	commands, errCommands := compat.Commands(binary, dir)
	session, errSession := compat.Session(release, binary, binary, dir)
	if err := errors.Join(errAPI, errRecords, errCommands, errSession); err != nil {
		return err
	}
	listings := map[string]compat.Listing{
		"api.txt": compat.API(packages, nil), "tables.txt": compat.Tables(), "records.txt": records, "commands.txt": commands, "session.txt": session,
	}
	for _, file := range others {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		listings[filepath.Base(file)] = compat.Parse(string(text))
	}
	for name, l := range listings {
		if err := compat.WriteListing(filepath.Join(testdata, name), release, l); err != nil {
			return err
		}
	}
	return nil
}
