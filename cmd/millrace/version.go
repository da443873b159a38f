package main

import (
	"context"
	"flag"
	"fmt"
	"io"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
)

// Set by the linker (make build); a build without it asks the build info.
var (
	version  string
	revision string
)

func readBuild() serve.Build { return serve.ReadBuild(version, revision) }

var versionCommand = cli.Command{
	Name:     "version",
	Offline:  true,
	Summary:  "Print the version of this program",
	Examples: `millrace version # release, commit, Go`,
	Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(_ context.Context, c *cli.Call) error {
			facts := readBuild()
			return c.Object(facts, func(w io.Writer) { fmt.Fprintf(w, "millrace %s\n", facts) })
		}
	},
}
