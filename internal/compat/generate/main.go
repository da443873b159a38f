// Command generate writes the listings of the tree that it is compiled in. testdata/make-listings.sh runs it
// inside the release.
//
//	generate VERSION TREE BINARY TESTDATA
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
	if len(os.Args) != 5 {
		fmt.Fprintln(os.Stderr, "usage: generate VERSION TREE BINARY TESTDATA")
		os.Exit(2)
	}
	if err := generate(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		fmt.Fprintln(os.Stderr, "generate:", err)
		os.Exit(1)
	}
}

func generate(version, tree, binary, testdata string) (err error) {
	i := slices.IndexFunc(compat.Releases, func(r compat.Release) bool { return r.Version == version })
	if i < 0 {
		return fmt.Errorf("%s is not in releases.txt", version)
	}
	release := compat.Releases[i]
	out := filepath.Join(testdata, release.Version)
	dir, err := os.MkdirTemp("", "compat")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	packages, errAPI := compat.LoadPackages(tree)
	records, errRecords := compat.Records(os.DirFS(tree))
	commands, errCommands := compat.Commands(binary, dir)
	session, errSession := compat.Session(release, binary, binary, dir)
	if err := errors.Join(errAPI, errRecords, errCommands, errSession, os.MkdirAll(out, 0o755)); err != nil {
		return err
	}
	for name, l := range map[string]compat.Listing{
		"api.txt": compat.API(packages, nil), "tables.txt": compat.Tables(), "records.txt": records, "commands.txt": commands, "session.txt": session,
	} {
		if err := os.WriteFile(filepath.Join(out, name), []byte(l.String()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
