package nc_test

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/wiretest"
)

func TestDialogueShowsBothDirections(t *testing.T) {
	b := brokertest.Start(t)
	got := run(t, b.Addr(), "PRODUCE topic=orders key=k value=\"hi there\" # a message\n\nSUBSCRIBE topic=orders from=start\nPING\nOPNE\nOPEN\nexplain 0x46\nquit\nPING\n", "nc")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	for _, want := range []string{"# → REQUEST HELLO #1", "# ← RESPONSE HELLO #1 OK", `# → REQUEST OPEN #2 "orders"`, "# → DATA records 1", "# ← ACK handle 1 OK offset 0 records 1 durable",
		"# ← DELIVER subscription 1 end 1", "# ← DATA @0 index 1 records 1", `records[0].value        "hi there"`, "check                   holds", "# ← PONG", "# ← RESPONSE OPEN #6 BAD_NAME", "GROUP_SUBSCRIBE  opcode 0x46 (70)"} {
		require.True(t, strings.Contains(got.stdout, want), "%s in\n%s", want, got.stdout)
	}
	require.Contains(t, got.stderr, `"OPNE" is neither an opcode`)
	require.Equal(t, 1, strings.Count(got.stdout, "← PONG"), "nothing is read behind quit")
	require.Equal(t, 1, strings.Count(got.stdout, `OPEN #2 "orders"`), "a partition is opened once")

	got = run(t, b.Addr(), "PING\nCREDIT\n", "nc", "--heads", "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	classes := ""
	for line := range strings.Lines(got.stdout) {
		var f struct{ Class, Direction, Text string }
		require.NoError(t, json.Unmarshal([]byte(line), &f))
		classes += f.Direction[:1] + " " + f.Class + " "
	}
	require.Equal(t, "c REQUEST b RESPONSE c PING b PONG c CREDIT ", classes)
}

func TestDialogueReportsBrokerDisconnect(t *testing.T) {
	b := brokertest.Start(t)
	got := run(t, b.Addr(), "raw hex:7f\nwait 20s\nPING\n", "nc", "--heads")
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stdout, "← GOAWAY UNSUPPORTED")
	require.Contains(t, got.stderr, "the broker closed the connection")
	require.NotContains(t, got.stdout, "PING")
	got = run(t, b.Addr(), "OPEN key=t\n", "nc", "--heads", "--raw")
	require.Contains(t, got.stdout, "UNAUTHENTICATED")
	require.Equal(t, cli.ExitUnreachable, run(t, "127.0.0.1:1", "", "nc").code)
	require.Equal(t, cli.ExitUnreachable, run(t, "127.0.0.1:1", "", "nc", "ping").code)
}

func TestFrameAndDecodeAreFilters(t *testing.T) {
	got := run(t, "", "# three\nHELLO\nOPEN key=orders\n\nPRODUCE handle=1 value=hi lane=high\n", "nc", "frame")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	wire := got.stdout
	require.Equal(t, wire[:protocol.HeaderSize], run(t, "", "", "nc", "frame", "HELLO").stdout[:protocol.HeaderSize])
	require.True(t, strings.HasPrefix(run(t, "", "", "nc", "frame", "--hello", "PING").stdout, run(t, "", "", "nc", "frame", "HELLO").stdout))

	got = run(t, "", wire, "nc", "decode")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, "prelude.lane            high (1)")
	require.Equal(t, wire, run(t, "", run(t, "", wire, "nc", "decode", "--words").stdout, "nc", "frame").stdout, "words make the same bytes")
	require.Equal(t, got.stdout, run(t, "", got.stdout, "nc", "decode").stdout, "what is printed is read again")
	require.Equal(t, got.stdout, run(t, "", hex.Dump([]byte(wire)), "nc", "decode", "-").stdout)

	hurt := run(t, "", "\x02garbage"+wire, "nc", "decode", "--heads")
	require.Equal(t, cli.ExitDamage, hurt.code)
	require.Contains(t, hurt.stdout, "!! 8 bytes skipped: UNSUPPORTED: unknown frame class, magic 0x02\nREQUEST HELLO")
	require.Contains(t, hurt.stderr, "4 frames; skipped 8 bytes that were not frames")
	require.Equal(t, cli.ExitDamage, run(t, "", wire[:len(wire)-1], "nc", "decode").code)

	for line := range strings.Lines(run(t, "", wire, "nc", "decode", "-o", "json").stdout) {
		var f struct {
			Class  string
			Fields []struct {
				Name, Hex string
				Number    *uint64
			}
		}
		require.NoError(t, json.Unmarshal([]byte(line), &f))
		require.Equal(t, "magic", f.Fields[0].Name)
		require.NotNil(t, f.Fields[0].Number)
	}
	require.Contains(t, run(t, "", wire, "nc", "decode", "-o", "csv").stdout, "connection,direction,pos,size,class,opcode,status,wrong,text\n0,,0,")
	require.Equal(t, 1, strings.Count(run(t, "", wire, "nc", "decode", "-n", "1", "--heads").stdout, "\n"))
	for line, code := range map[string]cli.ExitCode{"frame NOTHING": cli.ExitUsage, "frame OPEN topic=x": cli.ExitUsage, "frame PING -o json": cli.ExitUsage,
		"decode /none/such": cli.ExitNotFound, "decode --as idx": cli.ExitUsage, "decode --as mrs": cli.ExitDamage, "decode --as pcap": cli.ExitDamage, "decode --as hex": cli.ExitOK} {
		require.Equal(t, code, run(t, "", "", append([]string{"nc"}, strings.Fields(line)...)...).code, line)
	}
}

func TestDecodeReadsFilesOfTheBroker(t *testing.T) {
	b := brokertest.Start(t)
	_, c := connect(t, b.Addr())
	sceneQueue(t, b.Addr())
	require.NoError(t, c.Close())
	b.Stop()
	logs, err := filepath.Glob(filepath.Join(b.Dir(), "*", "*", "*", "*.wal"))
	if len(logs) == 0 {
		logs, err = filepath.Glob(filepath.Join(b.Dir(), "*", "*", "*.wal"))
	}
	require.NoError(t, err)
	require.NotEmpty(t, logs)
	all := ""
	for _, log := range logs {
		got := run(t, "", "", "nc", "decode", "--heads", log)
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		all += got.stdout
		require.Equal(t, cli.ExitOK, run(t, "", "", "nc", "decode", strings.TrimSuffix(log, ".wal")+".idx").code)
	}
	require.Contains(t, all, "DATA LEASE @")
	require.Contains(t, all, "DATA SETTLE @")
}

func TestSessionsAreShownAndExported(t *testing.T) {
	for name := range scenes {
		file := filepath.Join(sessionDir, name+".mrs")
		shown := run(t, "", "", "nc", "decode", "--heads", file)
		require.Contains(t, shown.stdout, "1 → REQUEST HELLO")
		if name != "errors" { // which ends with a byte that is not a frame
			require.Equal(t, cli.ExitOK, shown.code, shown.stderr)
		}
		out := filepath.Join(t.TempDir(), "s.pcap")
		require.Equal(t, cli.ExitOK, run(t, "", "", "nc", "export", file, out).code)
		capture := run(t, "", "", "nc", "decode", "--heads", out)
		require.ElementsMatch(t, framesOf(shown.stdout), framesOf(capture.stdout), "a capture holds what the session does")
		fromStdout := run(t, "", "", "nc", "export", file).stdout
		b, err := os.ReadFile(out)
		require.NoError(t, err)
		require.Equal(t, string(b), fromStdout)
	}
	b, err := os.ReadFile(filepath.Join(sessionDir, "queue.mrs"))
	require.NoError(t, err)
	b[len(b)/2] ^= 1
	hurt := filepath.Join(t.TempDir(), "hurt.mrs")
	require.NoError(t, os.WriteFile(hurt, b, 0o600))
	for _, verb := range []string{"decode", "export", "replay"} {
		got := run(t, "127.0.0.1:1", "", "nc", verb, hurt)
		require.Equal(t, cli.ExitDamage, got.code, verb)
		require.Contains(t, got.stderr, "damaged session: chunk at byte", verb)
		require.Equal(t, cli.ExitNotFound, run(t, "", "", "nc", verb, "/none/such").code)
	}
}

// framesOf are the lines of frames without the numbers of connections.
func framesOf(text string) (list []string) {
	for _, line := range regexp.MustCompile(`(?m)^\d+ ([→←] .*)$`).FindAllStringSubmatch(text, -1) {
		list = append(list, line[1])
	}
	return list
}

func TestReplayReportsDifferences(t *testing.T) {
	b := startAsRecorded(t)
	file := filepath.Join(sessionDir, "stream.mrs")
	got := run(t, b.Addr(), "", "nc", "replay", file, "--expect", "--strict")
	require.Equal(t, cli.ExitOK, got.code, got.stdout+got.stderr)
	require.Contains(t, got.stdout, "0 differences")
	line := "TOPIC_CREATE key=orders items[0].id=partitions items[0].value=3\n"
	require.Contains(t, run(t, b.Addr(), line, "nc", "--heads").stdout, "TOPIC_CREATE #2 OK")
	got = run(t, b.Addr(), "", "nc", "replay", file, "--expect", "--timeout", "1s", "-o", "json")
	require.Equal(t, cli.ExitRuntime, got.code)
	var facts struct {
		Same        bool
		Differences []struct{ Answer, Field, Recorded, Got string }
	}
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &facts))
	require.False(t, facts.Same)
	require.Equal(t, "response 1", facts.Differences[0].Answer)
	require.Contains(t, facts.Differences[0].Got, "EXISTS")
	require.Equal(t, cli.ExitUnreachable, run(t, "127.0.0.1:1", "", "nc", "replay", file).code)
}

func TestPingMeasures(t *testing.T) {
	b := brokertest.Start(t)
	got := run(t, b.Addr(), "", "nc", "ping", "-n", "50", "--interval", "0", "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	var f struct {
		Sent, Lost int
		Min        float64 `json:"min_us"`
		P50        float64 `json:"p50_us"`
		P99        float64 `json:"p99_us"`
		Max        float64 `json:"max_us"`
		Server     string
	}
	require.NoError(t, json.Unmarshal([]byte(got.stdout), &f))
	require.Equal(t, 50, f.Sent)
	require.Zero(t, f.Lost)
	require.True(t, 0 < f.Min && f.Min <= f.P50 && f.P50 <= f.P99 && f.P99 <= f.Max, "%+v", f)
	require.Contains(t, f.Server, "millrace")
	require.Equal(t, cli.ExitUsage, run(t, b.Addr(), "", "nc", "ping", "-n", "0").code)

	l, err := net.Listen("tcp", "127.0.0.1:0") // it accepts connections and never responds
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	got = run(t, l.Addr().String(), "", "nc", "ping", "--timeout", "50ms")
	require.NotEqual(t, cli.ExitOK, got.code)
}

func TestExplainReadsTheTables(t *testing.T) {
	got := run(t, "", "", "explain", "OUT_OF_SEQUENCE", "0x46", "durable")
	require.Equal(t, cli.ExitOK, got.code)
	require.Contains(t, got.stdout, "OUT_OF_SEQUENCE  code 17\n  a producer's sequence number is not the expected one\n")
	require.Contains(t, got.stdout, "GROUP_SUBSCRIBE  opcode 0x46 (70)\n")
	require.Contains(t, got.stdout, "durable  level 2\n  fsynced: survives a power loss\n")
	got = run(t, "", "", "explain", "17", "-o", "json")
	require.Equal(t, 3, strings.Count(got.stdout, "\n"), "an error code, an opcode and a control record")
	for line := range strings.Lines(got.stdout) {
		require.True(t, json.Valid([]byte(line)))
	}
	got = run(t, "", "", "explain", "OUT_OF_SEQUENC")
	require.Equal(t, cli.ExitNotFound, got.code)
	require.Contains(t, got.stderr, "did you mean OUT_OF_SEQUENCE?")
}

func TestTapRejectsInvalidFlags(t *testing.T) {
	for _, line := range []string{"--split 0..7", "--split x", "--delay 2s..1s", "--flip 2", "--only nobody", "--drop 0", "--truncate 9..1"} {
		got := run(t, "", "", append([]string{"nc", "tap", "--listen", "127.0.0.1:0"}, strings.Fields(line)...)...)
		require.Equal(t, cli.ExitUsage, got.code, line)
		require.Contains(t, got.stderr, strings.Fields(line)[0], line)
	}
}

func TestDissectorHasTheFieldsOfTheTables(t *testing.T) {
	got := run(t, "", "", "generate", "wireshark", "--port", "1234")
	require.Equal(t, cli.ExitOK, got.code)
	require.Contains(t, got.stdout, "local port = 1234\n")
	have := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^  \{"([^"]+)", "([^"]+)", "[^"]*"\},$`).FindAllStringSubmatch(got.stdout[:strings.Index(got.stdout, "local sets")], -1) {
		have[m[1]] = m[2]
	}
	want := map[string]string{}
	for _, c := range protocol.Classes {
		for _, f := range c.Fields {
			want[strings.ToLower(c.Name+"."+f.Name)] = sized(f.Size)
		}
	}
	var message func(prefix string, fields []annotate.MessageField)
	message = func(prefix string, fields []annotate.MessageField) {
		for _, f := range fields {
			name := strings.ToLower(prefix + f.Name)
			switch f.Type {
			case "list":
				want[name+".count"] = "uint32"
				message(name+".", f.Items)
			case "str":
				want[name], want[name+".size"] = "string", "uint16"
			case "u8", "u16", "u32", "u64":
				want[name] = "uint" + f.Type[1:]
			}
		}
	}
	for _, m := range annotate.Messages {
		message(m.Name+".", m.Fields)
	}
	for prefix, fields := range map[string][]annotate.DataField{"prelude.": annotate.PreludeFields, "record.": annotate.RecordFields, "tail.": annotate.TailFields} {
		for _, f := range fields {
			want[prefix+strings.ToLower(f.Name)] = sized(f.Size)
		}
	}
	for name, kind := range want {
		require.Equal(t, kind, have[name], name)
	}
	require.LessOrEqual(t, len(have), len(want)+12, "and no other, but keys, bodies and parts of records")
	require.Equal(t, cli.ExitUsage, run(t, "", "", "generate", "wireshark", "--port", "0").code)
}

func sized(n int) string {
	if n > 8 {
		return "bytes"
	}
	return fmt.Sprintf("uint%d", 8*n)
}

func TestDissectorIsAcceptedByLua(t *testing.T) {
	luac := system.Tool(t, "luac", "luac5.4", "luac5.3", "luac5.2")
	file := filepath.Join(t.TempDir(), "millrace.lua")
	require.NoError(t, os.WriteFile(file, []byte(run(t, "", "", "generate", "wireshark").stdout), 0o600))
	out, err := exec.Command(luac, "-p", file).CombinedOutput()
	require.NoError(t, err, string(out))
}

// The dissector runs on every vector, with a minimal mock of Wireshark. It must add each field that nc decode shows,
// with the same bytes.
func TestDissectorAgreesWithDecode(t *testing.T) {
	lua := system.Tool(t, "lua", "lua5.4", "lua5.3")
	dir := t.TempDir()
	script := filepath.Join(dir, "run.lua")
	stub, err := os.ReadFile("testdata/wireshark.lua")
	require.NoError(t, err)
	dissector := run(t, "", "", "generate", "wireshark").stdout
	require.NoError(t, os.WriteFile(script, append(stub, []byte(dissector+"\nrun_frames()\n")...), 0o600))
	var in strings.Builder
	var names []string
	vectors := wiretest.Vectors(t)
	for name, b := range vectors {
		n, err := protocol.Bounds{}.Size(b)
		if err == nil && n > 0 && n == len(b) && protocol.Magic(b[0]).Spec() != nil && len(b) < 1<<16 && wellFormed(b) {
			names = append(names, name)
			fmt.Fprintf(&in, "%x\n", b)
		}
	}
	require.Greater(t, len(names), 80)
	cmd := exec.Command(lua, script)
	cmd.Stdin = strings.NewReader(in.String())
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	frames := strings.Split(strings.TrimSuffix(string(out), "--\n"), "--\n")
	require.Len(t, frames, len(names))
	for i, name := range names {
		want := []string{}
		for p := range annotate.Explain(vectors[name], -1) {
			if len(p.Bytes) > 0 && !strings.HasPrefix(p.Name, "frame.") && p.Name != "body" {
				want = append(want, fmt.Sprintf("%d %x", p.Pos, p.Bytes))
			}
		}
		got := strings.Split(strings.TrimSuffix(frames[i], "\n"), "\n")
		for _, w := range want {
			require.Contains(t, got, w, "%s: %v", name, got)
		}
		require.Equal(t, badLZ4(vectors[name]), strings.Contains(frames[i], "malformed"), name)
	}
}

// badLZ4 reports whether b is an LZ4 frame whose records are invalid. nc decode shows them only as bytes.
func badLZ4(b []byte) bool {
	if protocol.Magic(b[0]) != protocol.MagicData || !protocol.Frame(b).LZ4() {
		return false
	}
	records := protocol.Records(b)
	for records.Next() {
	}
	return records.Err() != nil
}

func wellFormed(b []byte) bool {
	for p := range annotate.Explain(b, -1) {
		if p.Wrong {
			return false
		}
	}
	return true
}

// The system's nc and xxd run between nc frame and nc decode.
func TestPlainToolsComposeWithTheFilters(t *testing.T) {
	plain, xxd := system.Tool(t, "nc"), system.Tool(t, "xxd")
	b := brokertest.Start(t)
	host, port, err := net.SplitHostPort(b.Addr())
	require.NoError(t, err)
	wire := run(t, "", "", "nc", "frame", "--hello", "OPEN", "key=orders", "correlation=2").stdout
	cmd := exec.Command("sh", "-c", fmt.Sprintf("%s -q 1 %s %s | %s", plain, host, port, xxd))
	cmd.Stdin = strings.NewReader(wire)
	cmd.WaitDelay = 10 * time.Second
	out, err := cmd.Output()
	require.NoError(t, err)
	got := run(t, "", string(out), "nc", "decode", "--heads")
	require.Equal(t, cli.ExitOK, got.code, got.stderr+string(out))
	require.Contains(t, got.stdout, "RESPONSE HELLO #1 OK")
	require.Contains(t, got.stdout, "RESPONSE OPEN #2 OK")
}

// The bash blocks of docs/contributing/development.md use the system's nc and xxd.
func TestPlainPipelinesOfTheDocumentWork(t *testing.T) {
	for _, name := range []string{"bash", "nc", "xxd", "go"} {
		system.Tool(t, name)
	}
	dir := t.TempDir()
	require.NoError(t, os.Symlink(filepath.Dir(system.Binary(t)), filepath.Join(dir, "bin")))
	text, err := os.ReadFile("../../../docs/contributing/development.md")
	require.NoError(t, err)
	b := brokertest.Start(t)
	blocks := regexp.MustCompile("(?s)```bash\n(.*?)```").FindAllStringSubmatch(string(text), -1)
	require.NotEmpty(t, blocks)
	for _, block := range blocks {
		cmd := exec.Command("bash", "-euo", "pipefail", "-c", block[1])
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "MILLRACE_ADDR="+b.Addr())
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s\n%s", block[1], out)
		require.Contains(t, string(out), "RESPONSE (0x21)")
		require.Contains(t, string(out), "00000000: 11")
	}
}
