package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

// aclCluster is three nodes with the admin root and the topic orders. Clients use one node, from 127.0.0.1.
type aclCluster struct {
	*testing.T
	addr, password string
}

func startACLCluster(t *testing.T) aclCluster {
	options := clustertest.WithAuth(t)
	options.Server = func(o *server.Options) { o.Auth = true }
	c := aclCluster{t, clustertest.Start(t, options).Nodes[1].Addr, filepath.Join(t.TempDir(), "password")}
	require.NoError(t, os.WriteFile(c.password, []byte("secret"), 0o600))
	c.admin("topics create orders --partitions 3")
	return c
}

func (c aclCluster) start(user, stdin, line string) *runningLine {
	args := append([]string{"--no-routing", "--user=" + user, "--password-file", c.password}, splitLine(line)...)
	return startOnMemnet(c.Context(), c.addr, strings.NewReader(stdin), args...)
}

func (c aclCluster) as(user, line string) outcome { return c.start(user, "secret", line).wait() }

// admin runs commands that succeed, and returns the output of the last.
func (c aclCluster) admin(lines ...string) (got outcome) {
	c.Helper()
	for _, line := range lines {
		got = c.as("root", line)
		require.Equal(c, cli.ExitOK, got.code, "%s: %s", line, got.stderr)
	}
	return got
}

func (c aclCluster) hintIn(refused outcome) string {
	c.Helper()
	hint := regexp.MustCompile(`millrace (acl [^;\n]*)`).FindStringSubmatch(refused.stderr)
	require.NotNil(c, hint, refused.stderr)
	return hint[1]
}

// followHints has the admin run the hint of each refusal, until the user's command succeeds.
func (c aclCluster) followHints(user, line string) (followed []string) {
	c.Helper()
	for got := c.as(user, line); got.code != cli.ExitOK; got = c.as(user, line) {
		hint := c.hintIn(got)
		require.NotContains(c, followed, hint, "it has not helped")
		followed = append(followed, hint)
		c.admin(strings.Replace(hint, " RIGHT ", " describe ", 1))
	}
	return followed
}

func TestACLHintsGrantTheRightAndKeepTheOthers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		c.admin("queues create orders 'a *'")
		lines := []string{"produce orders x", "consume orders", "queues pause orders 'a *'", "topics set orders retention=30d", "groups ls", "acl ls"}
		for _, user := range []string{"CN=Jo read Müller,O=$x", "everyone", "role:consumer", "-q"} {
			c.admin("user add --new-password - -- '" + user + "'")
			require.NotEmpty(t, c.followHints(user, lines[0]), "the hints for other users have granted it")
			for _, line := range lines {
				c.followHints(user, line)
			}
			for _, line := range lines {
				require.Empty(t, c.followHints(user, line))
			}
			require.Contains(t, c.as("root", "acl check 'user:"+user+"' create 'group:a b'").stdout, "denied")
			lines = lines[:3]
		}
	})
}

func TestACLHintsKeepToTheHostAndFindTheDeny(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		c.admin("user add shop --new-password -", "acl add shop all topic:orders --host 192.0.2.7", "acl add shop all group:q --host 127.0.0.0/8")
		for _, line := range []string{"consume orders", "queues create orders q"} {
			for _, hint := range c.followHints("shop", line) {
				require.Contains(t, hint, "--host 127.0.0.1")
			}
		}
		require.Contains(t, c.as("root", "acl check shop read topic:orders").stdout, "only from some hosts")
		c.admin("produce orders x --partition 0", "produce orders x --partition 1", "produce orders x --partition 2")
		require.Equal(t, c.admin("queues ls orders").stdout, c.as("shop", "queues ls orders").stdout, "other nodes filter their parts")

		worker := c.start("shop", "", "consume orders --queue q")
		testenv.Sleep(time.Second)
		c.admin("acl add everyone read group:q --deny --host 127.0.0.1")
		require.Equal(t, "denied: deny everyone group exact \"q\" read from 127.0.0.1\n", c.as("root", c.hintIn(worker.wait())).stdout)
	})
}

func TestACLRightsAreAddedAndRemovedSingly(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		listed := func() []string { return strings.Fields(c.admin("acl ls -o csv").stdout)[1:] }
		require.Contains(t, c.admin("acl add a read topic:t", "acl add a write topic:t -q").stderr, "also keeps read")
		require.Equal(t, []string{`allow,a,"read,write",topic:t`}, listed())
		c.admin("acl rm a topic:t --rights read")
		require.Equal(t, []string{"allow,a,write,topic:t"}, listed())
		require.Equal(t, cli.ExitNotFound, c.as("root", "acl rm a topic:t --rights read").code)
		require.Equal(t, cli.ExitUsage, c.as("root", "acl rm a topic:t --rights=").code)
		c.admin("acl add a delete topic:t --replace", "acl rm a topic:t --rights delete")
		require.Empty(t, listed())

		c.admin("acl add a kafka:read topic:t --deny")
		c.admin("acl add a write topic:t --deny")
		require.Equal(t, []string{"deny,a,write,topic:t", "deny,a,kafka:read,topic:t"}, listed())
		c.admin("acl rm a topic:t --deny")
		require.Empty(t, listed())
	})
}

func TestACLImportReadsAListingOf64MiB(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		// The error about its first line shows that a listing was read, without the cost of parsing it.
		listing := "wrong" + strings.Repeat("\n", 64<<20-len("wrong"))
		require.Contains(t, c.start("root", listing, "acl import -").wait().stderr, "line 1")
		require.Contains(t, c.start("root", listing+"\n", "acl import -").wait().stderr, "larger than the limit")
	})
}

func TestACLImportStoresAllOfAListingOrNothing(t *testing.T) {
	const listing = "Current ACLs for resource `ResourcePattern(resourceType=GROUP, name=a*b, patternType=PREFIXED)`: \n" +
		" \t(principal=User:CN=shop,O=A\\, B, host=*, operation=READ, permissionType=ALLOW)\n" +
		"\t(principal=User:*, host=0:0:0:0:0:0:0:1, operation=WRITE, permissionType=DENY) \n\n" +
		"Current ACLs for resource `ResourcePattern(resourceType=CLUSTER, name=kafka-cluster, patternType=LITERAL)`:\n" +
		"\t(principal=User:broker, host=*, operation=CLUSTER_ACTION, permissionType=ALLOW)\n"
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		for _, bad := range []string{"(principal=Group:ops, host=*, operation=ALL, permissionType=DENY)",
			"(principal=User:a, host=a.example.com, operation=ALL, permissionType=ALLOW)", "(principal=User:a, host=*, oper"} {
			got := c.start("root", listing+bad, "acl import -").wait()
			require.Equal(t, cli.ExitRuntime, got.code)
			require.Contains(t, got.stderr, "line 7")
			require.Empty(t, c.admin("acl ls -o json").stdout)
		}
		for _, text := range []string{"\ufeff" + strings.ReplaceAll(listing, "\n", "\r\n"), listing} {
			require.Equal(t, "ACLs imported: 3\n", c.start("root", text, "acl import -").wait().stdout)
			require.Equal(t, `effect,who,rights,resource,match,host
deny,everyone,kafka:write,group:a*b*,prefix,0:0:0:0:0:0:0:1
allow,"CN=shop,O=A\, B",kafka:read,group:a*b*,prefix,*
allow,broker,kafka:cluster-action,cluster,exact,*
`, c.admin("acl ls -o csv").stdout)
		}
		c.admin(`acl check 'CN=shop,O=A\, B' read 'group:a*bc' --match exact`,
			`acl rm 'User:CN=shop,O=A\, B' 'group:a*b*'`, "acl rm everyone 'group:a*b*' --deny --host 0:0:0:0:0:0:0:1", "acl rm broker cluster")
		require.Empty(t, c.admin("acl ls -o json").stdout)
	})
}

func TestAReplayPassesTheDenyRulesOfItsSourceToANewTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		c.admin("user add analyst --role consumer --new-password -", "acl add analyst read topic:orders --deny")
		c.admin("produce orders secret", "produce open public")
		c.admin("replay orders --into copy", "replay copy --into second", "replay open --into open-copy")
		for _, topic := range []string{"copy", "second"} {
			require.Contains(t, c.as("analyst", "consume "+topic).stderr, "DENIED", topic)
		}
		require.Equal(t, "public\n", c.as("analyst", "consume open-copy").stdout)
	})
}

func TestADeniedProduceNamesTheRightWrite(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := startACLCluster(t)
		c.admin("user add --new-password - app")
		for _, line := range []string{"produce orders x", "produce orders x --count 2", "produce orders x --atomic"} {
			got := c.as("app", line)
			require.Contains(t, got.stderr, "needs the right write on", line)
			require.Equal(t, "acl add app write topic:orders", strings.TrimSpace(c.hintIn(got)), line)
		}
	})
}
