package access

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

const offlineHelp = "# Without a running broker\n" +
	"With --data-dir it edits the data directory of a stopped broker, which needs write access but no password. " +
	"Create the first admin this way.\n"

// UserAdd is the command user add.
var UserAdd = cli.Command{
	Name:    "user add",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Create a user",
	Help: "# Passwords\n" +
		"The password is the first line of --new-password FILE, or of standard input for -. Only keys derived from it " +
		"are sent to the broker. A user without a password authenticates with a token (millrace user token) or a " +
		"certificate with their name.\n" +
		"# Roles\n" +
		"admin: everything.\n" +
		"producer: write, create and describe topics.\n" +
		"consumer: read and describe topics; read, create, delete and describe groups and queues.\n" +
		"read-only: read and describe topics; describe groups, queues and the cluster.\n" +
		"none: only the rights that rules give (millrace acl add).\n" +
		offlineHelp,
	Prepare: `echo s3cret > admin.password; chmod 600 admin.password; mkdir -p guarded; rm -rf guarded/*; millrace user rm app --yes || true; millrace user rm ann --yes || true`,
	Examples: `millrace user add app --role producer --messages 1000 # may publish 1000 messages a second
echo secret | millrace user add ann --role consumer --new-password - # with a password
millrace user add admin --role admin --new-password admin.password --data-dir guarded # the first admin, before the broker starts`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		change := changeFlags(fs)
		password := fs.String("new-password", "", "read the password from the first line of `FILE`; - = standard input")
		return func(ctx context.Context, c *cli.Call) error {
			u, err := change.userChange(fs)
			if err != nil {
				return err
			}
			u.New = true
			if *password != "" {
				if u.Password, err = newPassword(c, *password); err != nil {
					return err
				}
			}
			return with(ctx, c, *dir, func(b accessStore) error {
				if err := putUser(ctx, c, b, u); err != nil {
					return err
				}
				noteExistingRules(ctx, c, b, c.Args[0])
				return nil
			})
		}
	},
}

// noteExistingRules prints the rules that name a new user, which may be left from a removed user of that name.
func noteExistingRules(ctx context.Context, c *cli.Call, b accessStore, user string) {
	for r, err := range b.Rules(ctx) {
		if err != nil {
			fmt.Fprintf(c.Stderr, "The user was created, but its rules could not be listed: %v\n", err)
			return
		}
		if r.Subject == access.SubjectUser && r.Name == user {
			fmt.Fprintf(c.Stderr, "An existing rule applies to the new user: %s\n", r.String())
		}
	}
}

// UserSet is the command user set.
var UserSet = cli.Command{
	Name:    "user set",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Change the roles or quotas of a user",
	Help:     "Omitted settings keep their values. Activity that is no longer allowed ends.",
	Prepare:  `millrace user add app --role producer || true`,
	Examples: "millrace user set app --role producer,consumer --bytes 10MiB # other settings are unchanged",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		change := changeFlags(fs)
		return func(ctx context.Context, c *cli.Call) error {
			u, err := change.userChange(fs)
			if err != nil {
				return err
			}
			return with(ctx, c, *dir, func(b accessStore) error {
				if u.Quotas != nil { // omitted quotas keep their values
					if err := change.keepOmittedQuotas(ctx, fs, b, c.Args[0], u.Quotas); err != nil {
						return err
					}
				}
				return putUser(ctx, c, b, u)
			})
		}
	},
}

// UserPasswd is the command user passwd.
var UserPasswd = cli.Command{
	Name:    "user passwd",
	Args:    "NAME FILE",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Change or remove a user's password",
	Help: "The password is the first line of FILE, or of standard input for -. The word none removes it. Connections that " +
		"used the old password are closed.\n" +
		offlineHelp,
	Prepare: `millrace user add app --role producer || true; echo s3cret > app.password; chmod 600 app.password`,
	Examples: "millrace user passwd app app.password # the first line of the file\n" +
		"millrace user passwd app none # allow only tokens and certificates",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			none := ""
			u := access.UserChange{Password: &none}
			if c.Args[1] != "none" {
				var err error
				if u.Password, err = newPassword(c, c.Args[1]); err != nil {
					return err
				}
			}
			return with(ctx, c, *dir, func(b accessStore) error { return putUser(ctx, c, b, u) })
		}
	},
}

// UserLs is the command user ls.
var UserLs = cli.Command{
	Name:     "user ls",
	Summary:  "List the users",
	Help:     "Quotas apply to all of a user's connections together; 0 means no limit.",
	Prepare:  `millrace user add app --role producer || true`,
	Examples: `millrace user ls # with roles, quotas and the ids of tokens`,
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		return func(ctx context.Context, c *cli.Call) error {
			return consult(ctx, c, *dir, func(b accessStore) error {
				out := c.Rows("user", "roles", "password", "tokens", "bytes", "messages", "connections", "topics", "changed")
				for u, err := range b.Users(ctx) {
					if err != nil {
						return err
					}
					q := u.Quotas
					out.Add(u.Name, u.Roles.String(), u.Password, tokens(&u), q.Bytes, q.Messages, q.Connections, q.Topics, moment(u.Changed))
				}
				return out.Flush()
			})
		}
	},
}

// UserRm is the command user rm.
var UserRm = cli.Command{
	Name:    "user rm",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Summary:  "Remove a user and close their connections",
	Help:     "The allow rules that name the user are removed, and its deny rules remain. Recurring schedules that the user owns stop. Asks for the name on standard input, unless --yes is given.",
	Prepare:  `millrace user add app --role producer || true`,
	Examples: "millrace user rm app --yes # without confirmation",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		agree := verb.ConsentFlags(fs, "removed")
		return func(ctx context.Context, c *cli.Call) error {
			name := c.Args[0]
			ok, err := agree.Ask(c, name, "This removes the user "+name+", with their password, tokens and allow rules, and stops their recurring schedules.")
			if err != nil {
				return err
			}
			return with(ctx, c, *dir, func(b accessStore) error {
				if ok {
					if err := b.DeleteUser(ctx, name); err != nil {
						return err
					}
				}
				return c.Object(map[string]string{"user": name, "done": agree.Verb("removed", "would remove")}, func(w io.Writer) {
					fmt.Fprintf(w, "%s %s\n", agree.Verb("removed", "would remove"), name)
					fmt.Fprintf(c.Stderr, "Any recurring schedules of %s %s; millrace cron ls shows the owners.\n", name, agree.Verb("stop", "would stop"))
				})
			})
		}
	},
}

// UserToken is the command user token.
var UserToken = cli.Command{
	Name:    "user token",
	Args:    "NAME",
	MinArgs: 1, MaxArgs: 1,
	Summary: "Create or revoke a user's token",
	Help: "Prints the token once; the broker stores only its hash. Save it in a file that only its owner can read (umask " +
		"077; millrace user token app > token), and pass that with --token-file. --revoke ID revokes a token and closes " +
		"the connections that used it; user ls shows the IDs.\n" +
		offlineHelp,
	Prepare:  `millrace user add app --role producer || true`,
	Examples: "(umask 077; millrace user token app --expires 90d > app.token) # shown once; use it with --token-file",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		dir := dataDirFlag(fs)
		var lasts time.Duration
		cli.DurationVar(fs, &lasts, "expires", 0, "the token expires after `DURATION`; 0 = never")
		revoke := fs.String("revoke", "", "revoke the token with this `ID`")
		return func(ctx context.Context, c *cli.Call) error {
			return with(ctx, c, *dir, func(b accessStore) error {
				if *revoke != "" {
					return b.DeleteToken(ctx, c.Args[0], *revoke)
				}
				var expires time.Time
				if lasts > 0 {
					expires = c.Now().Add(lasts)
				}
				token, id, err := b.NewToken(ctx, c.Args[0], expires)
				if err != nil {
					return err
				}
				return c.Object(map[string]string{"user": c.Args[0], "id": id, "token": token}, func(w io.Writer) { fmt.Fprintln(w, token) })
			})
		}
	},
}

// userFlags are the flags that describe a user.
type userFlags struct {
	roles                                roleList
	bytes, messages, connections, topics int64
}

func changeFlags(fs *flag.FlagSet) *userFlags {
	var o userFlags
	fs.Var(&o.roles, "role", "comma-separated `ROLES`: admin, producer, consumer, read-only, none; repeatable")
	cli.SizeVar(fs, &o.bytes, "bytes", 0, "quota: `SIZE` published per second; 0 = no limit")
	cli.CountVar(fs, &o.messages, "messages", 0, "quota: `N` messages published per second; 0 = no limit")
	cli.CountVar(fs, &o.connections, "connections", 0, "quota: `N` connections at a time; 0 = no limit")
	cli.CountVar(fs, &o.topics, "topics", 0, "quota: `N` existing topics created by the user; 0 = no limit")
	return &o
}

// userChange returns the update that the flags describe. Roles and quotas are left nil, which keeps them unchanged,
// unless one of their flags was given. The four quotas are replaced together, so user set fills in the omitted ones
// with keepOmittedQuotas.
func (o *userFlags) userChange(fs *flag.FlagSet) (u access.UserChange, err error) {
	if cli.Given(fs, "role") {
		roles, err := access.ParseRoles(o.roles.String())
		if err != nil {
			return u, cli.Usagef("--role: %w", err)
		}
		u.Roles = &roles
	}
	const most = 1 << 32
	if o.bytes < 0 || o.messages < 0 || o.connections < 0 || o.topics < 0 || o.connections >= most || o.topics >= most {
		return u, cli.Usagef("a quota must be at least 0 and less than 2^32")
	}
	for _, name := range []string{"bytes", "messages", "connections", "topics"} {
		if cli.Given(fs, name) {
			u.Quotas = &access.Quotas{Bytes: uint64(o.bytes), Messages: uint64(o.messages), Connections: uint32(o.connections), Topics: uint32(o.topics)}
		}
	}
	return u, nil
}

// keepOmittedQuotas copies into q the user's existing quotas for which no flag was given, because a change replaces all
// four together.
func (o *userFlags) keepOmittedQuotas(ctx context.Context, fs *flag.FlagSet, b accessStore, name string, q *access.Quotas) error {
	for u, err := range b.Users(ctx) {
		if err != nil {
			return err
		}
		if u.Name != name {
			continue
		}
		given := func(flag string) bool { return cli.Given(fs, flag) }
		if !given("bytes") {
			q.Bytes = u.Quotas.Bytes
		}
		if !given("messages") {
			q.Messages = u.Quotas.Messages
		}
		if !given("connections") {
			q.Connections = u.Quotas.Connections
		}
		if !given("topics") {
			q.Topics = u.Quotas.Topics
		}
	}
	return nil
}

// userFacts is the JSON form of a user.
type userFacts struct {
	User     string        `json:"user"`
	Roles    string        `json:"roles"`
	Password bool          `json:"password"`
	Tokens   string        `json:"tokens"`
	Quotas   access.Quotas `json:"quotas"`
	Changed  string        `json:"changed"` // RFC 3339
}

// putUser creates or changes the user c.Args[0], and prints its roles and quotas. It points out if a new user has no
// password to log in with.
func putUser(ctx context.Context, c *cli.Call, b accessStore, u access.UserChange) error {
	info, err := b.PutUser(ctx, c.Args[0], u)
	if err != nil {
		return err
	}
	if u.New && !info.Password {
		c.Notice("%s has no password: they need a token (millrace user token %s) or a certificate of that name", info.Name, display.ShellWord(info.Name))
	}
	facts := userFacts{info.Name, info.Roles.String(), info.Password, tokens(&info), info.Quotas, moment(info.Changed)}
	return c.Object(facts, func(w io.Writer) {
		fmt.Fprintf(w, "%s  roles %s", facts.User, facts.Roles)
		q := info.Quotas
		for _, part := range []struct {
			n    uint64
			text string
		}{{q.Bytes, "B/s"}, {q.Messages, "msg/s"}, {uint64(q.Connections), "connections"}, {uint64(q.Topics), "topics"}} {
			if part.n > 0 {
				fmt.Fprintf(w, "  at most %d %s", part.n, part.text)
			}
		}
		fmt.Fprintln(w)
	})
}

// tokens lists the IDs of a user's tokens for output, each with its expiry time if it has one.
func tokens(u *access.UserInfo) string {
	var list []string
	for _, k := range u.Tokens {
		text := k.ID
		if k.Expires != 0 {
			text += " to " + moment(k.Expires)
		}
		list = append(list, text)
	}
	return strings.Join(list, ", ")
}

func moment(ns uint64) string { return time.Unix(0, int64(ns)).UTC().Format(time.RFC3339) }

// newPassword reads a password from the file from, or from standard input for -, and checks that SCRAM can use it. It
// warns about non-ASCII characters, which clients may encode differently when they log in.
func newPassword(c *cli.Call, from string) (*string, error) {
	password, err := secretFrom(c, from)
	if err == nil {
		err = scram.CheckPassword(password)
	}
	if err == nil && utf8.RuneCountInString(password) != len(password) {
		c.Notice("warning: the password has non-ASCII characters and is not normalized (no SASLprep): " +
			"a client that normalizes it or encodes it differently cannot log in")
	}
	return &password, err
}

// maxPasswordFile bounds what firstLine reads, in bytes. It is enough for the caller to refuse a password as too long.
const maxPasswordFile = 64 << 10

// firstLine returns the decoded first line of a password file, without its line ending. It does not wait for a second line
// in UTF-8, which may come from a pipe.
func firstLine(r io.Reader) (string, error) {
	in := bufio.NewReader(io.LimitReader(r, maxPasswordFile))
	text, err := in.ReadBytes('\n')
	if err == nil && textfile.HasUTF16BOM(text) { // the byte LF is only half of a character
		var rest []byte
		rest, err = io.ReadAll(in)
		text = append(text, rest...)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	return textfile.FirstLine(text), nil
}

// roleList collects every --role.
type roleList []string

// String implements flag.Value.
func (l *roleList) String() string {
	if len(*l) == 0 {
		return "none"
	}
	return strings.Join(*l, ",")
}

// Set implements flag.Value.
func (l *roleList) Set(roles string) error {
	*l = append(*l, roles)
	return nil
}
