package partition

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// sectionedBody is a checkpoint of version 9 without a TRIM record. Section 200 holds "a", and section 202 "bc".
const sectionedBody = "0900000004000000000000000000000000000000000000000009020000000000000000000000000000000680000000000000000000000003e8" +
	"00000000" + "c80000000161" + "ca000000026263"

// textSections has the tags 200, 201 and so on, which save and restore the given texts.
func textSections(texts []string) (list []checkpoint.Section) {
	for i := range texts {
		list = append(list, checkpoint.Section{
			Tag:     checkpoint.Tag(200 + i),
			Save:    func(dst []byte) []byte { return append(dst, texts[i]...) },
			Restore: func(b []byte) error { texts[i] = string(b); return nil },
		})
	}
	return list
}

func TestACheckpointHoldsOnlySectionsWithContent(t *testing.T) {
	p := openPartition(t)
	st := p.lockState()
	defer st.Unlock()
	require.Equal(t, bodyOf(st), checkpoint.AppendTail(bodyOf(st), protocol.TrimRecord{}, textSections([]string{"", ""})))

	saved := []string{"a", "", "bc"}
	require.Equal(t, sectionedBody, hex.EncodeToString(checkpoint.AppendTail(bodyOf(st), protocol.TrimRecord{}, textSections(saved))))
	for _, trim := range []protocol.TrimRecord{{}, {Start: 3}} {
		c, err := checkpoint.Read(checkpoint.AppendTail(bodyOf(st), trim, textSections(saved)))
		require.NoError(t, err)
		require.Equal(t, trim.Start != 0, c.Trim != nil)
		restored := make([]string, 3)
		require.NoError(t, checkpoint.RestoreSections(c.Sections, textSections(restored)))
		require.Equal(t, saved, restored)
	}
}

func TestUnknownAndMalformedSectionsAreRefused(t *testing.T) {
	p := openPartition(t)
	st := p.lockState()
	defer st.Unlock()
	body, err := hex.DecodeString(sectionedBody)
	require.NoError(t, err)
	_, err = st.restoreCheckpoint(body)
	require.ErrorIs(t, err, sealed.ErrNewer)
	require.ErrorContains(t, err, "unknown section 200")

	head := body[: len(body)-13 : len(body)-13]
	for name, tail := range map[string]string{
		"no section": "",
		"empty":      "\x01\x00\x00\x00\x00",
		"truncated":  "\x01\x00\x00\x00\x02a",
		"repeated":   "\x01\x00\x00\x00\x01a\x01\x00\x00\x00\x01a",
	} {
		_, err := checkpoint.Read(append(head, tail...))
		require.ErrorIs(t, err, checkpoint.ErrFormat, name)
	}
}

// trimmedBody is a checkpoint of version 8, without groups, queues or producers.
const trimmedBody = "0800000004000000000000000000000000000000000000000009020000000000000000000000000000000680000000000000000000000003e800000018000000000000010200000000000003040000000000000506"

func TestACheckpointCarriesTheLastTrim(t *testing.T) {
	p := openPartition(t)
	want := protocol.TrimRecord{Start: 0x0102, Keep: 0x0304, Explicit: 0x0506}
	st := p.lockState()
	defer st.Unlock()
	require.EqualValues(t, checkpoint.VersionDated, bodyOf(st)[0], "without a TRIM record the version stays 7")
	st.trim = want
	require.Equal(t, trimmedBody, hex.EncodeToString(bodyOf(st)))

	st.trim = protocol.TrimRecord{}
	body, err := hex.DecodeString(trimmedBody)
	require.NoError(t, err)
	_, err = st.restoreCheckpoint(body)
	require.NoError(t, err)
	require.Equal(t, want, st.trim)
	for n := range body {
		_, err := checkpoint.Read(body[:n])
		require.ErrorIs(t, err, checkpoint.ErrFormat)
	}
}
