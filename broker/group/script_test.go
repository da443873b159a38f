package group

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

var update = flag.Bool("update", false, "write the transcripts anew")

// script drives a group by the commands of a transcript: lines that begin with "> ". What follows a command is what the
// group does upon it, behind the time in ms since the beginning.
type script struct {
	g           *Group
	now         int64
	writes      []Event // records that are not durable yet
	connections map[uint64]uint64
	sequences   map[uint64]uint64
	out         strings.Builder
}

const scriptStart = int64(1_000_000 * time.Hour)

func newScript() *script {
	return &script{g: New("g", DefaultConfig()), now: scriptStart, connections: make(map[uint64]uint64), sequences: make(map[uint64]uint64)}
}

func (s *script) say(format string, args ...any) {
	fmt.Fprintf(&s.out, "%5d  %s\n", (s.now-scriptStart)/int64(time.Millisecond), fmt.Sprintf(format, args...))
}

func (s *script) told(events []Event, err error) {
	if err != nil {
		var refusal *protocol.Error
		if !errors.As(err, &refusal) {
			panic(err)
		}
		s.say("refused %v", refusal)
	}
	for _, e := range events {
		switch e.Kind {
		case EventWrite:
			s.writes = append(s.writes, e)
			to := "nobody"
			if e.Member != 0 {
				to = strconv.FormatUint(e.Member, 10)
			}
			if e.Instance != "" {
				to += " (" + e.Instance + ")"
			}
			s.say("write %v to %s", e.Grant, to)
		case EventPush:
			s.sequences[e.Member] = e.Push.Sequence
			line := fmt.Sprintf("push #%d to %d", e.Push.Sequence, e.Member)
			for _, l := range []struct {
				name string
				list []Grant
			}{{"lost", e.Push.Lost}, {"revoke", e.Push.Revoke}, {"assign", e.Push.Assign}} {
				if len(l.list) > 0 {
					line += fmt.Sprintf(" %s %v", l.name, l.list)
				}
			}
			s.say("%s", line)
		case EventEnd:
			s.say("end of %d on connection %d: %v", e.Member, e.Connection, e.Err)
		}
	}
}

// wait lets time pass, and ticks whenever the group asks for it.
func (s *script) wait(d time.Duration) {
	end := s.now + int64(d)
	for s.g.Next() <= end {
		s.now = max(s.now, s.g.Next())
		s.told(s.g.Tick(s.now), nil)
	}
	s.now = end
}

func number(text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		panic(err)
	}
	return n
}

func duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		panic(err)
	}
	return d
}

// grants reads topic/number@epoch,…
func grants(text string) (list []Grant) {
	for item := range strings.SplitSeq(text, ",") {
		if item == "" {
			continue
		}
		topic, rest, _ := strings.Cut(item, "/")
		partition, epoch, _ := strings.Cut(rest, "@")
		if epoch == "" {
			epoch = "0"
		}
		list = append(list, Grant{Partition{topic, uint32(number(partition))}, uint32(number(epoch))})
	}
	return list
}

// options reads name=value arguments.
func options(words []string) map[string]string {
	o := make(map[string]string)
	for _, w := range words {
		name, value, _ := strings.Cut(w, "=")
		o[name] = value
	}
	return o
}

func (s *script) do(line string) {
	words := strings.Fields(line)
	arg := func(i int) string { return words[i] }
	switch words[0] {
	case "topic": // topic NAME COUNT [MEMBER:EPOCH[:INSTANCE] …]
		var owners []Owner
		for _, w := range words[3:] {
			f := strings.Split(w, ":")
			o := Owner{Member: number(f[0]), Epoch: uint32(number(f[1]))}
			if len(f) > 2 {
				o.Instance = f[2]
			}
			owners = append(owners, o)
		}
		s.told(s.g.Topic(s.now, arg(1), int(number(arg(2))), owners))
	case "join": // join MEMBER TOPICS [on=CONNECTION] [instance=NAME] [patient] [lease] [held=…]
		s.join(number(arg(1)), strings.Split(arg(2), ","), options(words[3:]))
	case "beat": // beat MEMBER [held=…]
		id, o := number(arg(1)), options(words[2:])
		held, told := o["held"]
		h := Heartbeat{Member: id, Connection: s.connections[id], Sequence: s.sequences[id], Told: told, Held: grants(held)}
		if o["seen"] != "" {
			h.Sequence = number(o["seen"])
		}
		s.told(s.g.Heartbeat(s.now, h))
	case "release": // release MEMBER PARTITIONS
		id := number(arg(1))
		s.told(s.g.Released(s.now, Released{Member: id, Connection: s.connections[id], Items: grants(arg(2))}))
	case "leave":
		s.told(s.g.Leave(s.now, number(arg(1)), s.connections[number(arg(1))]))
	case "cut": // the connection ends
		connection := s.connections[number(arg(1))]
		if on := options(words[2:])["on"]; on != "" {
			connection = number(on)
		}
		s.told(s.g.Disconnected(s.now, number(arg(1)), connection), nil)
	case "durable": // all records are, and those that follow from it
		for len(s.writes) > 0 {
			var records []Grant
			for _, w := range s.writes {
				records = append(records, w.Grant)
			}
			s.writes = nil
			s.told(s.g.Owned(s.now, records...), nil)
		}
	case "fail": // fail PARTITION@EPOCH [seen=EPOCH]
		g, seen := grants(arg(1))[0], uint64(0)
		if o := options(words[2:]); o["seen"] != "" {
			seen = number(o["seen"])
		}
		s.writes = slices.DeleteFunc(s.writes, func(e Event) bool { return e.Grant == g })
		s.told(s.g.Failed(s.now, g, uint32(seen)), nil)
	case "seek": // seek PARTITION@EPOCH
		s.told(s.g.Newer(s.now, grants(arg(1))[0]), nil)
	case "wait":
		s.wait(duration(arg(1)))
	case "late": // like wait, but nobody ticks meanwhile
		s.now += int64(duration(arg(1)))
		s.wait(0)
	case "show":
		s.show()
	default:
		panic("unknown command " + line)
	}
}

func (s *script) join(id uint64, topics []string, o map[string]string) {
	j := Join{Member: id, Connection: s.connections[id], Instance: o["instance"], Topics: topics, Held: grants(o["held"])}
	_, j.Patient = o["patient"]
	_, j.Lease = o["lease"]
	if o["on"] != "" {
		j.Connection = number(o["on"])
	}
	if j.Connection == 0 {
		j.Connection = id * 10
	}
	events, err := s.g.Join(s.now, j)
	if err == nil {
		s.connections[id] = j.Connection
	}
	s.told(events, err)
}

func (s *script) show() {
	members, partitions := s.g.View()
	s.say("%v, epoch %d, %d moves, %d forced, idle %t", s.g.Phase(), s.g.Epoch(), s.g.Counts().Moves, s.g.Counts().Forced, s.g.Idle())
	for _, m := range members {
		s.say("member %d %v owns %d", m.ID, m.Phase, m.Owned)
	}
	for _, p := range partitions {
		s.say("%v owner %d target %d moving %t", p.Grant, p.Owner, p.Target, p.Moving)
	}
}

func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			s := newScript()
			for line := range strings.Lines(string(text)) {
				line = strings.TrimRight(line, "\n")
				switch {
				case strings.HasPrefix(line, "> "):
					s.out.WriteString(line + "\n")
					s.do(line[2:])
				case line == "", strings.HasPrefix(line, "#"):
					s.out.WriteString(line + "\n")
				}
			}
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(s.out.String()), 0o644))
				return
			}
			require.Equal(t, string(text), s.out.String())
		})
	}
}
