package access

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
)

// maxListingBytes leaves more than 1 KiB for each of access.MaxRules ACLs and the heading of its resource.
const maxListingBytes = 64 << 20

// ACLImport is the command acl import.
var ACLImport = cli.Command{
	Name:    "acl import",
	Args:    "FILE",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Add the ACLs that kafka-acls.sh has listed",
	Help: "FILE is the output of kafka-acls.sh --list, or - for standard input. If an ACL cannot be expressed, its line is " +
		"reported and nothing is stored. Stored rules are kept, and denies are added first, so an interrupted import can be repeated.",
	Prepare: "printf '%s\\n' 'Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=orders, patternType=LITERAL)`:' " +
		"'(principal=User:CN=shop, host=*, operation=READ, permissionType=ALLOW)' > kafka.acls",
	Examples: "millrace acl import kafka.acls # saved from kafka-acls.sh --list",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			rules, err := readACLs(c, c.Args[0])
			if err != nil {
				return err
			}
			if err := with(ctx, c, *dir, func(b accessStore) error { return b.AddRules(ctx, rules...) }); err != nil {
				return err
			}
			noteHosts(c, rules...)
			return c.Object(map[string]int{"acls": len(rules)}, func(w io.Writer) { fmt.Fprintln(w, "ACLs imported:", len(rules)) })
		}
	},
}

// readACLs reads a listing of Kafka ACLs from a file, or from standard input for -. It prints the lines that it cannot
// parse and then fails, so that nothing is imported in part.
func readACLs(c *cli.Call, name string) ([]access.Rule, error) {
	in := c.Stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	text, err := textfile.ReadAll("the listing", in, maxListingBytes)
	if err != nil {
		return nil, err
	}
	rules, problems := access.ParseACLListing(bytes.NewReader(textfile.Decode(text)))
	for _, problem := range problems {
		fmt.Fprintln(c.Stderr, "millrace:", cli.Printable(problem.Error()))
	}
	switch {
	case len(problems) > 0:
		return nil, errors.New("nothing was imported: correct or remove these lines")
	case len(rules) == 0:
		return nil, errors.New("the input has no ACLs")
	}
	return rules, nil
}
