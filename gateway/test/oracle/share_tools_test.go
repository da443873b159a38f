//go:build clients

package oracle

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKafkasToolsManageAShareGroup(t *testing.T) {
	t.Parallel()
	j := findJDK(t, "kafka")
	s := newSide(t, startStandalone(t), "jobs")
	s.create(1)
	s.publish("first", "second", "third")
	tool := func(class, args string) string {
		return succeed(t, j.command("org.apache.kafka.tools."+class, strings.Fields("--bootstrap-server "+s.addr+" "+args)...))
	}
	const shareGroups = "consumer.group.ShareGroupCommand"
	tool("ConfigCommand", "--alter --group jobs --add-config share.auto.offset.reset=earliest")
	require.Contains(t, tool("consumer.ConsoleShareConsumer", "--group jobs --topic jobs --max-messages 3"), "first\nsecond\nthird\n")
	require.Regexp(t, `jobs +Share +share`, tool("GroupsCommand", "--list"))

	tool(shareGroups, "--group other --topic jobs --reset-offsets --to-earliest --execute")
	require.Regexp(t, `other +jobs +0 +0 +3`, tool(shareGroups, "--group other --describe"))
}
