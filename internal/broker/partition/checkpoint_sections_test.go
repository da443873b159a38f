package partition

import (
	"encoding/hex"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// sectionedBody is a checkpoint of version 9 without a TRIM record. Section 200 holds "a", and section 202 "bc".
const sectionedBody = "0900000004000000000000000000000000000000000000000009020000000000000000000000000000000680000000000000000000000003e8" +
	"00000000" + "c80000000161" + "ca000000026263"

// textSections has the tags 200, 201 and so on, which save and restore the given texts.
func textSections(texts []string) (list []section) {
	for i := range texts {
		list = append(list, section{
			tag:     sectionTag(200 + i),
			save:    func(dst []byte) []byte { return append(dst, texts[i]...) },
			restore: func(b []byte) error { texts[i] = string(b); return nil },
		})
	}
	return list
}

func TestACheckpointHoldsOnlySectionsWithContent(t *testing.T) {
	p := openPartition(t)
	p.lockState()
	defer p.unlockState()
	require.Equal(t, p.checkpoint(), appendCheckpointTail(p.checkpoint(), protocol.TrimRecord{}, textSections([]string{"", ""})))

	saved := []string{"a", "", "bc"}
	require.Equal(t, sectionedBody, hex.EncodeToString(appendCheckpointTail(p.checkpoint(), protocol.TrimRecord{}, textSections(saved))))
	for _, trim := range []protocol.TrimRecord{{}, {Start: 3}} {
		c, err := ReadCheckpoint(appendCheckpointTail(p.checkpoint(), trim, textSections(saved)))
		require.NoError(t, err)
		require.Equal(t, trim.Start != 0, c.trim != nil)
		restored := make([]string, 3)
		require.NoError(t, restoreSections(c.sections, textSections(restored)))
		require.Equal(t, saved, restored)
	}
}

func TestUnknownAndMalformedSectionsAreRefused(t *testing.T) {
	p := openPartition(t)
	p.lockState()
	defer p.unlockState()
	body, err := hex.DecodeString(sectionedBody)
	require.NoError(t, err)
	_, err = p.restoreCheckpoint(body)
	require.ErrorIs(t, err, storage.ErrNewer)
	require.ErrorContains(t, err, "unknown section 200")

	head := body[: len(body)-13 : len(body)-13]
	for name, tail := range map[string]string{
		"no section": "",
		"empty":      "\x01\x00\x00\x00\x00",
		"truncated":  "\x01\x00\x00\x00\x02a",
		"repeated":   "\x01\x00\x00\x00\x01a\x01\x00\x00\x00\x01a",
	} {
		_, err := ReadCheckpoint(append(head, tail...))
		require.ErrorIs(t, err, ErrCheckpointFormat, name)
	}
}
