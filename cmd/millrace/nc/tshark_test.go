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
	"github.com/millrace-mq/millrace/internal/testenv/system"
	"github.com/millrace-mq/millrace/protocol"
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

func TestTsharkReportsMalformedLZ4Frames(t *testing.T) {
	var frames []protocol.Frame
	add := func(size uint32, block string) {
		var batch protocol.Batch
		require.NoError(t, batch.Add(nil, make([]byte, 1000+len(block)), nil))
		f, ok := protocol.AppendLZ4(nil, batch.Seal(), func(_, dst []byte) (int, error) { return copy(dst, block), nil })
		require.True(t, ok)
		binary.BigEndian.PutUint32(protocol.Frame(f).Body(), size)
		frames = append(frames, f)
	}
	add(2, "\x10a")             // fewer bytes than declared
	add(2, "\x20a")             // literals beyond the block
	add(1, "\x10a\x01")         // half of a distance
	add(5, "\x10a\x00\x00\x00") // a distance of 0
	add(5, "\x10a\x02\x00\x00") // a match before the start
	add(20, "\x1fa\x01\x00")    // the block ends within a length
	// This block is valid, but expands to 7 MB.
	add(20+255*27500, "\x1fa\x01\x00"+strings.Repeat("\xff", 27500)+"\x00\x00")

	ask := readWithTshark(t, recordFrames(t, frames...))
	require.Equal(t, strings.Repeat("the body is not an LZ4 block of its declared size\n", len(frames)), ask("millrace", "_ws.expert.message"))
}
