package nc_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/nc/session"
	"github.com/millrace-mq/millrace/internal/lz4"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// readWithTshark exports a session. The result runs tshark with the dissector on it, and returns the fields of the
// packets that match a filter.
func readWithTshark(t *testing.T, sessionFile string) func(filter string, fields ...string) string {
	tshark := system.Tool(t, "tshark")
	dir := t.TempDir()
	lua, capture := filepath.Join(dir, "millrace.lua"), filepath.Join(dir, "s.pcap")
	require.NoError(t, os.WriteFile(lua, []byte(run(t, "", "", "generate", "wireshark").stdout), 0o644))
	require.Equal(t, cli.ExitOK, run(t, "", "", "nc", "export", sessionFile, capture).code)
	var unprivileged syscall.SysProcAttr
	if os.Geteuid() == 0 { // as root, tshark loads no scripts
		const nobody = 65534
		unprivileged.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
		for _, path := range []string{filepath.Dir(dir), dir, lua, capture} {
			require.NoError(t, os.Chmod(path, 0o755))
		}
	}
	return func(filter string, fields ...string) string {
		args := []string{"-X", "lua_script:" + lua, "-o", "tcp.check_checksum:TRUE", "-o", "ip.check_checksum:TRUE", "-r", capture, "-Y", filter}
		if len(fields) > 0 {
			args = append(args, "-T", "fields")
		}
		for _, f := range fields {
			args = append(args, "-e", f)
		}
		cmd := exec.Command(tshark, args...)
		cmd.SysProcAttr, cmd.Env = &unprivileged, []string{"HOME=" + dir}
		out, err := cmd.Output()
		require.NoError(t, err)
		return string(out)
	}
}

// tshark must show the fields of every request and response, and no bad checksum.
func TestCaptureIsReadByTshark(t *testing.T) {
	ask := readWithTshark(t, filepath.Join(sessionDir, "queue.mrs"))
	require.Contains(t, ask("millrace.queuesubscribe.holder", "millrace.queuesubscribe.holder"), "scene")
	require.NotEmpty(t, ask("millrace.time", "millrace.request_in"))
	require.Empty(t, ask("_ws.lua.error || millrace.malformed.expert || tcp.checksum.status == 0 || ip.checksum.status == 0"))
}

// recordFrames returns the file of a session in which the broker sends each frame in a packet of its own.
func recordFrames(t *testing.T, frames ...protocol.Frame) string {
	var file bytes.Buffer
	w, err := session.NewWriter(&file, session.Head{Schema: 1, Started: time.Unix(1e9, 0)})
	require.NoError(t, err)
	require.NoError(t, w.Write(session.Chunk{Kind: session.Opened, Connection: 1}))
	for _, f := range frames {
		require.NoError(t, w.Write(session.Chunk{Kind: session.FromBroker, Connection: 1, Bytes: f}))
	}
	require.NoError(t, w.Flush())
	name := filepath.Join(t.TempDir(), "frames.mrs")
	require.NoError(t, os.WriteFile(name, file.Bytes(), 0o600))
	return name
}

func TestTsharkShowsTheRecordsOfLZ4Frames(t *testing.T) {
	noise := make([]byte, 600)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails
	// These need long literals, a long and distant match, and a match that overlaps itself.
	values := [][]byte{noise, []byte("short"), noise, bytes.Repeat([]byte("ab"), 400)}
	var batch protocol.Batch
	var want []string
	for _, value := range values {
		require.NoError(t, batch.Add(nil, value, nil))
		want = append(want, hex.EncodeToString(value))
	}
	plain, ok := protocol.AppendLZ4(nil, batch.Seal(), nil)
	require.True(t, ok)
	sparse, _, err := protocol.AppendSparse(nil, plain, func(r *protocol.Record) bool { return r.Offset != 1 })
	require.NoError(t, err)
	require.True(t, protocol.Frame(sparse).LZ4())

	ask := readWithTshark(t, recordFrames(t, plain, sparse))
	require.Equal(t, strings.Join(want, ",")+"\n"+strings.Join(slices.Delete(want, 1, 2), ",")+"\n",
		ask("millrace && !_ws.lua.error && !millrace.malformed.expert", "millrace.record.value"))
}

// frameWithBody returns an LZ4 frame of count records whose body is a size and a block, whether or not they are valid.
func frameWithBody(t *testing.T, count, size uint32, block string) protocol.Frame {
	var batch protocol.Batch
	require.NoError(t, batch.Add(nil, make([]byte, 1000), nil))
	valid, ok := protocol.AppendLZ4(nil, batch.Seal(), nil)
	require.True(t, ok)
	f := binary.BigEndian.AppendUint32(valid[:protocol.HeaderSize+protocol.PreludeSize], size)
	f = append(f, block...)
	f = append(f, make([]byte, protocol.TailSize)...)
	protocol.HeaderOf(f).SetSizes(0, uint32(len(f)-protocol.HeaderSize))
	protocol.HeaderOf(f).SetRecordCount(count)
	return f
}

func TestTsharkReportsMalformedLZ4Frames(t *testing.T) {
	var frames []protocol.Frame
	var want strings.Builder
	for _, c := range []struct {
		size          uint32
		block, reason string
	}{
		{1, "", "is missing"},
		{7 << 20, "\x10a", "declares too many bytes"},
		{2, "\x10a", "is incomplete"},
		{2, "\x20a", "is incomplete"},
		{1, "\x10a\x01", "is incomplete"},
		{20, "\x1fa\x01\x00", "is incomplete"},
		{1, "\x20ab", "has literals beyond its declared size"},
		{4, "\x10a\x01\x00\x00", "has a match beyond its declared size"},
		{5, "\x10a\x00\x00\x00", "has a match with an invalid distance"},
		{5, "\x10a\x02\x00\x00", "has a match with an invalid distance"},
	} {
		frames = append(frames, frameWithBody(t, 1, c.size, c.block))
		want.WriteString("the LZ4 block " + c.reason + "\n")
	}
	ask := readWithTshark(t, recordFrames(t, frames...))
	require.Equal(t, want.String(), ask("millrace", "_ws.expert.message"))
}

func TestTsharkShowsALimitedNumberOfHeaders(t *testing.T) {
	// A null key, 21,845 empty headers of three bytes, and the value "v".
	record := slices.Concat([]byte("\xff\xff\xff\xff\x00\x00\x00\x01"), make([]byte, 0xffff), []byte("v"))
	records := bytes.Repeat(record, 2)
	block := make([]byte, len(records))
	n, err := lz4.Encode(records, block)
	require.NoError(t, err)

	ask := readWithTshark(t, recordFrames(t, frameWithBody(t, 2, uint32(len(records)), string(block[:n]))))
	shown := ask("count(millrace.record.header.namelen) == 32768", "millrace.record.value")
	require.Equal(t, "76,76\n", shown)
}
