package definitions

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// watchedSite is a standalone broker or a cluster with authentication, whose table of users and rules a test can read.
type watchedSite struct {
	*site
	cluster *clustertest.Cluster
	guard   *guard.Guard // of the first node
}

func watched(t *testing.T, nodes int, configure func(*broker.Options)) *watchedSite {
	w := &watchedSite{}
	options := clustertest.WithAuth(t)
	options.Nodes, options.Standalone, options.Broker = nodes, nodes == 1, configure
	options.Server = func(o *server.Options) {
		o.Auth = true
		if w.guard == nil {
			w.guard = o.Guard
		}
	}
	if options.Standalone {
		w.cluster = clustertest.New(t, options)
		node := w.cluster.NewNode()
		options.Prepare(node.Disk)
		node.Start()
	} else {
		w.cluster = clustertest.Start(t, options)
	}
	w.site = w.as(t, "root")
	return w
}

// as returns the site for a user whose password is "secret".
func (w *watchedSite) as(t *testing.T, user string) *site {
	env := []string{
		"MILLRACE_ADDR=" + w.cluster.Nodes[0].Addr,
		"MILLRACE_USER=" + user,
		"MILLRACE_PASSWORD_FILE=" + writeFile(t, "secret"),
	}
	return &site{t, w.cluster.Client(client.User(user, "secret")), cli.World{Env: env, Dialer: w.cluster.Dial}}
}

// addUser creates a user whose password is "secret".
func (w *watchedSite) addUser(name string, roles access.Roles) *site {
	_, err := w.client.PutUser(w.t.Context(), name, access.UserChange{New: true, Roles: &roles, Password: new("secret")})
	require.NoError(w.t, err)
	return w.as(w.t, name)
}

// hookedConn asks before each write whether to go on.
type hookedConn struct {
	net.Conn
	mayWrite func() bool
}

func (c hookedConn) Write(p []byte) (int, error) {
	if !c.mayWrite() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

// applyUntil runs apply, and interrupts it after some requests. It returns the table as it was before each request.
func (w *watchedSite) applyUntil(requests int, text string) (tables []*auth.Table, got outcome) {
	ctx, interrupt := context.WithCancel(w.t.Context())
	defer interrupt()
	var mu sync.Mutex
	mayWrite := func() bool {
		mu.Lock()
		defer mu.Unlock()
		if len(tables) == requests {
			interrupt()
			return false
		}
		tables = append(tables, w.guard.Table())
		return true
	}
	var stderr strings.Builder
	world := w.world
	world.Stdin, world.Stdout, world.Stderr, world.Now = strings.NewReader(text), io.Discard, &stderr, time.Now
	world.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := w.cluster.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return hookedConn{conn, mayWrite}, nil
	}
	code := cli.Run(ctx, []cli.Command{Apply}, []string{"apply", "-f", "-", "--yes"}, world)
	testenv.Sleep(0)
	mu.Lock()
	defer mu.Unlock()
	return tables, outcome{code: code, stderr: stderr.String()}
}

// author writes random files.
type author struct {
	*rand.Rand
	text strings.Builder
}

func (a *author) line(format string, args ...any) { fmt.Fprintf(&a.text, format+"\n", args...) }
func (a *author) oneOf(values ...string) string   { return values[a.IntN(len(values))] }

func (a *author) finish() string {
	defer a.text.Reset()
	return a.text.String()
}

// topic writes a topic with a queue, a schema and a schedule. They name every setting that limits another, and do not
// contradict each other.
func (a *author) topic(name string, partitions int) {
	periods := []string{"0", "5s", "10s", "1m", "1h"}
	ttl := a.IntN(len(periods))
	quiet := a.IntN(len(periods))
	if ttl > 0 {
		quiet = a.IntN(ttl)
	}
	durability, mode := a.oneOf("none", "durable"), "warn"
	if durability != "none" {
		mode = a.oneOf("warn", "enforce")
	}
	limit, padding := "1KiB", 10
	if a.IntN(2) == 0 {
		limit, padding = "4KiB", 2000
	}
	field := a.oneOf("x", "y")
	a.line("[topic %s]\npartitions = %d\nttl = %s", name, partitions, periods[ttl])
	a.line("durability = %s\nmax_message_bytes = %s", durability, limit)
	a.line("[queue %s q]\nlatest = yes\nquiet = %s\npaused = %s", name, periods[quiet], a.oneOf("yes", "no"))
	a.line("[schema %s]\nmode = %s\ndocument = {\"required\": [%q]}", name, mode, field)
	a.line("[schedule %s s]\ncron = 0 %d 1 6 *\npaused = %s", name, a.IntN(2), a.oneOf("yes", "no"))
	a.line("value = {%q: %q}", field, strings.Repeat("v", padding))
}

// rules writes a few rules for the topics a and b.
func (a *author) rules() {
	for range a.IntN(3) {
		effect := a.oneOf("allow", "allow", "deny")
		a.line("%s = %s topic:%s", effect, a.oneOf("read", "write", "alter", "read,alter"), a.oneOf("a", "b", "*"))
	}
}

// principals are the subjects of certificates: of a user, of users that later files create, and of no user.
var principals = []string{"CN=u0", "CN=u3", "CN=u5", "CN=till"}

// viewOf returns the rights of a user, or of the certificate with a subject that has only a common name.
func viewOf(t *auth.Table, name string) *auth.View {
	commonName, isSubject := strings.CutPrefix(name, "CN=")
	if !isSubject {
		return t.View(name)
	}
	user, aliases := certs.Certificate{Subject: name, CommonName: commonName}.Principal(t, nil)
	return aliases.Table(t, user).View(user)
}

// probedRights calls f for each right that the random files can give to one of their users or principals.
func probedRights(users int, f func(what string, isIn func(*auth.Table) bool)) {
	for _, name := range append(strings.Fields(repeated(users, "u%d")), principals...) {
		for _, topic := range []string{"a", "b"} {
			for _, right := range []protocol.Right{protocol.RightRead, protocol.RightWrite, protocol.RightAlter} {
				f(fmt.Sprintf("%s may %s %s", name, right, topic), func(t *auth.Table) bool {
					return viewOf(t, name).Allows(access.ResourceTopic, topic, right)
				})
			}
		}
	}
}

func TestAnyValidFileFollowsAnyOtherAndGrantsNothingInBetween(t *testing.T) {
	const rounds, users = 30, 6
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				w, a := watched(t, 1, nil), &author{Rand: rand.New(rand.NewPCG(seed, 1))}
				roles := make([]string, users)
				previous := ""
				for round := range rounds {
					a.topic("a", 1+round/10)
					keepsRoles := round%5 == 4
					for n := range min(users, 2+round/5) {
						if !keepsRoles {
							roles[n] = a.oneOf("none", "producer", "consumer", "producer,consumer")
						}
						a.line("[user u%d]\nroles = %s", n, roles[n])
						a.rules()
					}
					for _, header := range []string{"role producer", "role consumer", "everyone"} {
						a.line("[%s]", header)
						a.rules()
					}
					for _, name := range principals {
						a.line("[principal %s]", name)
						a.rules()
					}
					file := a.finish()
					pair := fmt.Sprintf("round %d, from\n%s\nto\n%s", round, previous, file)

					before := w.guard.Table()
					interrupted, _ := w.applyUntil(a.IntN(70), file)
					repeated, got := w.applyUntil(-1, file)
					require.Equal(t, cli.ExitOK, got.code, "%s\n%s", got.stderr, pair)
					after := w.guard.Table()
					probedRights(users, func(what string, isIn func(*auth.Table) bool) {
						was, is := isIn(before), isIn(after)
						mayLapse := !keepsRoles || strings.HasPrefix(what, "CN=")
						for _, between := range slices.Compact(slices.Concat(interrupted, repeated)) {
							if !was && !is {
								require.False(t, isIn(between), "%s in %s", what, pair)
							}
							if was && is && !mayLapse {
								require.True(t, isIn(between), "not always: %s in %s", what, pair)
							}
						}
					})
					previous = file
				}

				exported, duplicate := w.export(), watched(t, 1, nil)
				duplicate.apply(cli.ExitOK, exported, "--yes")
				duplicate.apply(cli.ExitOK, previous, "--check")
				require.Equal(t, exported, duplicate.export())
			})
		})
	}
}

func TestACertificateGainsNothingInBetween(t *testing.T) {
	const (
		readsAll = "[principal CN=till]\nallow = read topic:*\n"
		writes   = "[principal CN=till]\nallow = write topic:b\n"
		nothing  = "[principal CN=till]\n"
		public   = "[everyone]\nallow = read topic:a\n"
		consumer = "[user till]\nroles = consumer\n[role consumer]\ndeny = read topic:a\n"
	)
	for name, files := range map[string][2]string{
		"first rule":          {public, "[everyone]\n" + writes},
		"last rule":           {writes, public + nothing},
		"gains a denied role": {"[user till]\n" + writes, consumer + readsAll},
		"loses a denied role": {consumer + readsAll, "[user till]\n" + writes},
		"becomes a user":      {writes, consumer + readsAll + public},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				w := watched(t, 1, nil)
				w.apply(cli.ExitOK, files[0], "--yes")
				tables, got := w.applyUntil(-1, files[1])
				require.Equal(t, cli.ExitOK, got.code, got.stderr)
				for _, table := range append(tables, w.guard.Table()) {
					require.False(t, viewOf(table, "CN=till").Allows(access.ResourceTopic, "a", protocol.RightRead))
				}
			})
		})
	}
}

// The files here can exceed the broker's limits or the caller's rights, or contradict what they do not declare.
func TestAPlanPassesExactlyIfItsStepsDo(t *testing.T) {
	for seed, nodes := range []int{1, 1, 3} {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				root := watched(t, nodes, func(o *broker.Options) {
					o.Topics, o.Partitions = 3, 5
					o.Topic = protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 1024}}
				})
				caller, a := root.addUser("caller", 0), &author{Rand: rand.New(rand.NewPCG(uint64(seed), 2))}
				names, passed := []string{"a", "b", "c", "d"}, 0
				const rounds = 40
				for round := range rounds {
					a.line("[user caller]\nquota_topics = %s", a.oneOf("0", "0", "2"))
					a.line("allow = all topic:*\nallow = all group:*")
					if a.IntN(3) == 0 {
						right := a.oneOf("create", "alter", "write", "read")
						a.line("deny = %s %s", right, a.oneOf("topic:a", "topic:b", "group:q"))
					}
					root.apply(cli.ExitOK, a.finish(), "--yes")
					_ = root.client.DeleteTopic(t.Context(), a.oneOf(names...)) // it may not exist
					for _, n := range a.Perm(len(names))[:2] {
						a.topic(names[n], 1+a.IntN(4)/3*2)
					}
					file := withoutSomeLines(a, a.finish())

					before := root.export()
					dryRun := caller.run(file, "apply", "-f", "-", "--dry-run")
					require.Equal(t, before, root.export())
					if dryRun.code == cli.ExitOK {
						caller.apply(cli.ExitOK, file, "--yes")
						passed++
						continue
					}
					caller.apply(cli.ExitRuntime, file, "--yes")
					require.Equal(t, before, root.export(), "round %d\n%s", round, file)
					require.Error(t, caller.force(file), "round %d: %s\n%s", round, dryRun.stderr, file)
				}
				require.Greater(t, passed, rounds/8)
				require.Less(t, passed, rounds-rounds/8)
			})
		})
	}
}

// withoutSomeLines leaves out sections and settings, so that the broker's state and defaults take their place.
func withoutSomeLines(a *author, file string) string {
	for _, section := range strings.Split("\n"+file, "\n[")[1:] {
		if !strings.HasPrefix(section, "topic") && a.IntN(4) == 0 {
			continue
		}
		for line := range strings.SplitSeq("["+section, "\n") {
			isOptional := strings.HasPrefix(line, "max_message_bytes") || strings.HasPrefix(line, "partitions")
			if !isOptional || a.IntN(4) > 0 {
				a.line("%s", line)
			}
		}
	}
	return a.finish()
}

// force sends the steps of a file without regard to conflicts.
func (s *site) force(text string) error {
	ctx := s.t.Context()
	set, err := Read(ctx, &cli.Call{Quiet: true}, writeFile(s.t, text))
	require.NoError(s.t, err)
	p, err := makePlan(ctx, set, s.client, Caller{})
	if err != nil {
		return err
	}
	if err := p.run(ctx); err != nil {
		return err
	}
	return p.readBack(ctx)
}
