package settings_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	. "github.com/millrace-mq/millrace/protocol/settings"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func rows() []Row { return slices.Concat(Topic[:], Queue[:]) }

// The last release could not read a topic or queue that has a setting which it does not know.
func TestNewSettingsAreStoredOnlyWhenUsed(t *testing.T) {
	for _, row := range Topic {
		require.False(t, row.Always && row.ID > uint16(protocol.SettingConvertKafka), row.Name)
	}
	for _, row := range Queue {
		require.False(t, row.Always && row.ID > uint16(protocol.SettingInheritPriority), row.Name)
	}
}

func TestRowsAreConsistent(t *testing.T) {
	for _, row := range rows() {
		require.NotZero(t, row.Kind, row.Name)
		if choices := row.Choices(); choices != nil {
			require.Len(t, choices, int(row.Max-row.Min+1), row.Name)
		}
	}
}

func TestRowsAgreeWithPackageProtocol(t *testing.T) {
	require.EqualValues(t, protocol.MaxPartitions, Of(protocol.SettingPartitions).Max)
	require.EqualValues(t, uint64(protocol.MaxSegmentBytes), Of(protocol.SettingSegmentBytes).Max)
	require.EqualValues(t, protocol.MaxMessageBytes, Of(protocol.SettingMaxMessageBytes).Max)
	require.EqualValues(t, protocol.DefaultMessageBytes, Of(protocol.SettingMaxMessageBytes).Default)
	requireWords[protocol.Level](t, protocol.SettingDurability)
	requireWords[protocol.Cleanup](t, protocol.SettingCleanup)
	requireWords[protocol.RetentionPolicy](t, protocol.SettingRetentionPolicy)
	requireWords[protocol.ReplicaAck](t, protocol.SettingReplicaAck)
	requireWords[protocol.KeyHash](t, protocol.SettingKeyHash)
	requireWords[protocol.Compression](t, protocol.SettingCompression)
}

func requireWords[Enum ~uint8](t *testing.T, id protocol.SettingID) {
	row := Of(id)
	for i, word := range row.Words {
		require.Equal(t, word, fmt.Sprint(Enum(row.Min)+Enum(i)))
	}
}

func TestTextHasOneEncoding(t *testing.T) {
	require.Equal(t, []uint64{9, 0x747970653d6f7264, 0x65 << 56}, EncodeText("type=orde"))
	for n := range 18 {
		text := strings.Repeat("\x00é", 6)[:n]
		values := EncodeText(text)
		require.Len(t, values, TextItems(n))
		decoded, err := DecodeText(values)
		require.NoError(t, err)
		require.Equal(t, text, decoded)
	}
	for _, malformed := range [][]uint64{nil, {1}, {0, 0}, {9, 0}, {1<<64 - 1, 0}, {1, 1}} {
		_, err := DecodeText(malformed)
		require.Error(t, err, malformed)
	}
}

// These clients take a bare number as a duration, and must send it with its unit.
func TestClientsKnowTheDurations(t *testing.T) {
	const note = "Code generated from protocol/settings by make generate. DO NOT EDIT.\n\n"
	python := "# " + note + "DURATION_SETTINGS = {\n"
	typescript := "// " + note + "export const DURATION_SETTINGS: readonly string[] = [\n"
	for _, row := range slices.Concat(Queue[:], Topic[:]) {
		if row.Kind == Duration {
			python += fmt.Sprintf("    %q,\n", row.Name)
			typescript += fmt.Sprintf("  '%s',\n", row.Name)
		}
	}
	wiretest.Golden(t, "../../client/python/millrace/_settings.py", python+"}\n")
	wiretest.Golden(t, "../../client/typescript/src/settings.ts", typescript+"];\n")
}
