package compat

import (
	"errors"
	"io/fs"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// releasedRefusals are the refusals that clients, gateways and nodes recognize by their text. Do not edit them.
var releasedRefusals = []struct {
	phrase rpc.Phrase
	code   protocol.Code
	sent   string // an example from a release
	dir    string // of the package that writes it
	source string // in that package
}{
	{rpc.UnknownSetting, protocol.BadRequest, "unknown topic setting 99", "protocol", `"unknown topic setting %d"`},
	{rpc.UnknownSetting, protocol.BadRequest, "unknown queue setting 199", "protocol", `"unknown queue setting %d"`},
	{rpc.UnknownQueue, protocol.UnknownSubscription, "topic orders has no queue mail",
		"broker/partition/redrives", `"topic %s has no queue %s"`},
	{rpc.QueueBackfilling, protocol.Throttled, "queue mail is new, and is still reading the topic's older messages",
		"protocol/jobwire", `" is new, and is still reading the topic's older messages"`},
	{rpc.CallbackViolatesSchema, protocol.SchemaViolation, "the callback: the message violates the schema",
		"protocol/flow", `TheCallback = "the callback"`},
	{rpc.CallbackHasNoDestination, protocol.NoDestination, "the callback: topic orders has no queue",
		"protocol/flow", `TheCallback = "the callback"`},
	{rpc.MemberRejoined, protocol.Exists, `member 3 of group "billing" joined on another connection`,
		"broker/group", `joined on another connection"`},
	{rpc.OverMemoryBudget, protocol.Quota, "the broker's memory budget (limits.state_bytes) has no room for more queues in topic orders",
		"broker/memory/budget", `"the broker's memory budget (%s) has no room`},
	{rpc.DeadLettersMustWait, protocol.Quota, "the dead letters of the restricted queue mail wait, because orders.dlq is full",
		"broker/partition/letters", `"the dead letters of the restricted queue %s wait`},
	{rpc.NotInCluster, protocol.Unsupported, "this broker is not a member of a cluster",
		"protocol/adminwire", `"this broker is not a member of a cluster"`},
	{rpc.BackupReleased, protocol.BadRequest,
		"the node no longer holds the files of this backup, because it restarted or the backup stalled for a minute",
		"broker/cluster", `"the node no longer holds the files of this backup, because it restarted or the backup stalled for a minute"`},
}

func TestRefusalsOfTheReleasesAreRecognized(t *testing.T) {
	for _, r := range releasedRefusals {
		refusal := &protocol.Error{Code: r.code, Detail: r.sent}
		assert.True(t, r.phrase.Matches(refusal), r.sent)
		assert.True(t, r.phrase.Matches(&protocol.Error{Code: r.code, Detail: r.sent, Hint: "a later release's advice"}), r.sent)
		assert.False(t, r.phrase.Matches(&protocol.Error{Code: r.code, Detail: "another reason"}), r.sent)
		assert.False(t, r.phrase.Matches(&protocol.Error{Code: protocol.Internal, Detail: r.sent}), r.sent)
		assert.False(t, r.phrase.Matches(errors.New(r.sent)), r.sent)
		assert.False(t, r.phrase.Matches(nil), r.sent)
	}
}

func TestPhrasesThatTheReleasesRecognizeAreKept(t *testing.T) {
	for _, r := range releasedRefusals {
		requireInSource(t, r.dir, r.source)
	}
	// The Python and TypeScript clients learn from this one that a broker lacks a field.
	requireInSource(t, "client/recordjson", `"unknown field %.100q`)
}

// requireInSource requires a text in a package's files other than its tests.
func requireInSource(t *testing.T, dir, text string) {
	t.Helper()
	tree := system.Repository(root)
	names, err := fs.Glob(tree, dir+"/*.go")
	require.NoError(t, err)
	for _, name := range names {
		source, err := fs.ReadFile(tree, name)
		require.NoError(t, err)
		if !strings.HasSuffix(name, "_test.go") && strings.Contains(string(source), text) {
			return
		}
	}
	t.Errorf("%s no longer has the text %s, by which released programs recognize a refusal", dir, text)
}
