package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

// paddedNumbers returns the values [from, to) of padded in make-data.sh.
func paddedNumbers(from, to int) (values []string) {
	for n := from; n < to; n++ {
		values = append(values, fmt.Sprintf("%0300d", n))
	}
	return values
}

// storedFrames returns the frames in the segments of a data directory's topics.
func storedFrames(t *testing.T, data string) []protocol.Frame { return storedFramesOf(t, data, "*") }

// storedFramesOf is storedFrames for the topics whose directories match a pattern.
func storedFramesOf(t *testing.T, data, pattern string) (frames []protocol.Frame) {
	segments, err := filepath.Glob(filepath.Join(data, "topics", pattern, "*", "*.wal"))
	require.NoError(t, err)
	for _, name := range segments {
		rest, err := os.ReadFile(name)
		require.NoError(t, err)
		for len(rest) > 0 && rest[0] != 0 {
			n, err := protocol.CheckStored(rest, protocol.MaxDataFrame)
			require.NoError(t, err)
			frames, rest = append(frames, protocol.Frame(rest[:n])), rest[n:]
		}
	}
	return frames
}

// storedLayouts returns the layout of each frame in a data directory.
func storedLayouts(t *testing.T, data string) (layouts []protocol.Layout) {
	for _, f := range storedFrames(t, data) {
		layouts = append(layouts, f.Prelude().Layout)
	}
	return layouts
}

// requireLZ4Flag checks the index flag of a topic's first segment, without which older readers would get LZ4 frames.
// The indexes of testdata/lz4.tar.gz lack it, like one that release 0.4.0 has rebuilt.
func requireLZ4Flag(t *testing.T, b *brokertest.Broker, name string) {
	topic, err := b.Broker.Topic(name)
	require.NoError(t, err)
	part, err := topic.Partition(0)
	require.NoError(t, err)
	cursor, err := part.Reader().Stretch(false).Seek(10)
	require.NoError(t, err)
	section, err := part.Reader().Next(&cursor, protocol.NoStop, 1)
	require.NoError(t, err)
	defer section.Release()
	require.True(t, section.MayHaveLZ4(), name)
}

func requireLZ4Data(t *testing.T, dir string, format int) {
	data, restored := filepath.Join(dir, "data"), restore(t, filepath.Join(dir, "data.tar"))
	requireSound(t, data, format)
	requireSound(t, restored, restoredFormat)
	testenv.Sleep(10 * time.Minute) // the delayed batch is due
	for _, data := range []string{data, restored} {
		require.Subset(t, storedLayouts(t, data), []protocol.Layout{protocol.LayoutLZ4, protocol.LayoutLZ4Sparse})
		b := testenv.Start(t, brokertest.Options{Dir: data})
		c := b.Client()
		testenv.Sleep(time.Second)
		for topic, want := range map[string][]string{"mixed": paddedNumbers(0, 30), "compacted": paddedNumbers(5, 20)} {
			require.Equal(t, want, values(t, c, topic), topic)
			requireLZ4Flag(t, b, topic)
		}
	}
}

func TestStoredLZ4FramesOpenWhole(t *testing.T) {
	eachArchiveWithRelease(t, "0.5.0", "lz4", func(t *testing.T, r Release, dir string) {
		requireLZ4Data(t, dir, standaloneFormat(r, 1))
	})
	testenv.Run(t, func(t *testing.T) {
		dir := unpack(t, "lz4")
		afterStop(t, dir)
		requireLZ4Data(t, dir, 1)
	})
}
