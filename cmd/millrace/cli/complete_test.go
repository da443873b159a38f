package cli

import (
	"context"
	"flag"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

func completionTable() []Command {
	nothing := func(*flag.FlagSet) RunFunc { return func(context.Context, *Call) error { return nil } }
	return []Command{
		{Name: "produce", Args: "TOPIC [MESSAGE]", MaxArgs: 2, Summary: "Send", Setup: func(fs *flag.FlagSet) RunFunc {
			fs.String("key", "", "`KEY`")
			fs.String("queue", "", "`QUEUE`")
			ChoiceVar(fs, "level", "durable", "`LEVEL`", "written")
			return nothing(fs)
		}},
		{Name: "topics ls", MaxArgs: 0, Summary: "List", Setup: nothing},
		{Name: "topics rm", Args: "TOPIC", MinArgs: 1, MaxArgs: 1, Summary: "Remove. 'It' is gone", Help: ".hidden\nback\\slash", Setup: nothing},
		{Name: "subs rm", Args: "TOPIC GROUP", MinArgs: 2, MaxArgs: 2, Setup: nothing},
		{Name: "seek", Args: "GROUP TOPIC[/PARTITION]", MinArgs: 2, MaxArgs: 2, Setup: nothing},
		{Name: "verify", Args: "DIR", Offline: true, MaxArgs: 1, Setup: nothing},
		{Name: "secret", Hidden: true, Setup: nothing},
		Help,
	}
}

func TestCompletionCandidates(t *testing.T) {
	known := func(kind string, given []string) []string {
		switch kind {
		case "TOPIC":
			return []string{"orders", "other", "mail"}
		case "GROUP":
			return []string{"billing"}
		case "QUEUE":
			return []string{given[0] + "-workers"}
		case "KEY":
			return []string{"of the configuration"}
		}
		return nil
	}
	for typed, want := range map[string]string{
		"":                                  "produce topics subs queues seek verify help",
		"pro":                               "produce",
		"sec":                               "",
		"topics ":                           "ls rm",
		"topics r":                          "rm",
		"-q topics ":                        "ls rm",
		"-a host:1 topics l":                "ls",
		"topics rm o":                       "orders other",
		"topics rm orders ":                 "",
		"topics -o json rm ":                "orders other mail",
		"topics ls ":                        "",
		"subs rm ":                          "orders other mail",
		"subs rm orders ":                   "orders-workers",
		"seek ":                             "billing",
		"seek billing o":                    "orders other",
		"produce mail --queue ":             "mail-workers",
		"produce mail --queue=m":            "--queue=mail-workers",
		"-o ":                               "text json csv",
		"--progress=n":                      "--progress=never",
		"--ad":                              "--addr",
		"produce --k":                       "--key",
		"produce --key ":                    "",
		"produce --level ":                  "durable written",
		"produce --level=w":                 "--level=written",
		"produce orders --level w":          "written",
		"produce --key k --level written m": "mail",
		"produce -- ":                       "",
		"topics ls -o ":                     "text json csv",
		"topics ls --progress n":            "never",
		"topics ls --addr":                  "--addr",
		"verify --addr":                     "",
		"verify ":                           "",
		"help to":                           "topics",
		"help topics ":                      "ls rm",
		"nonsense ":                         "",
	} {
		words := strings.Split(typed, " ")
		assert.Equal(t, want, strings.Join(Complete(completionTable(), words, known), " "), "typed %q", typed)
	}
	assert.Empty(t, Complete(completionTable(), []string{"topics", "rm", ""}, nil), "no source of topics")
	assert.NotEmpty(t, Complete(completionTable(), nil, nil))
}

// The script runs in bash, with a fake millrace that echoes its arguments.
func TestBashCompletesWithTheScript(t *testing.T) {
	bash := system.Tool(t, "bash")
	run := func(line string, words ...string) string {
		script := CompletionScript("bash") + `
millrace() { [[ "$1 $2" == "complete --" ]] && shift 2; for w in "${@: -1}one" "${@: -1}two words"; do echo "$w"; done; echo "$#"; }
COMP_LINE=` + "'" + line + "'" + `; COMP_POINT=${#COMP_LINE}; COMP_WORDS=(` + strings.Join(words, " ") + `); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
_millrace; printf '%s|' "${COMPREPLY[@]}"; complete -p millrace`
		out, err := exec.Command(bash, "-c", script).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	const registered = "complete -o default -F _millrace millrace\n"
	assert.Equal(t, "consone|constwo words|1|"+registered, run("millrace cons", "millrace", "cons"))
	assert.Equal(t, "one|two words|2|"+registered, run("millrace topics ", "millrace", "topics", `""`))
	assert.Equal(t, "wone|wtwo words|2|"+registered, run("millrace produce --level=w", "millrace", "produce", "--level", "=", "w"), "bash has cut at =")
	assert.Equal(t, "one|two words|2|"+registered, run("millrace produce --level=", "millrace", "produce", "--level", "="))
}

func TestEveryShellHasItsScript(t *testing.T) {
	for _, shell := range Shells {
		assert.Contains(t, CompletionScript(shell), "millrace complete --", shell)
	}
	assert.Empty(t, CompletionScript("tcsh"))
}

// No text may be read as a troff request. If groff is installed, it checks the rest.
func TestManPageIsValidTroff(t *testing.T) {
	page := ManPage(completionTable(), "1.2.3", Topic{Name: "positions", Summary: "Where", Text: "start: the first\n'quoted"})
	for _, want := range []string{".TH MILLRACE 1", `"millrace topics rm"`, `\&.hidden`, `back\eslash`, `\&'quoted`, `\fB\-\-key\fR \fIKEY\fR`, ".B 78"} {
		assert.Contains(t, page, want)
	}
	assert.NotContains(t, page, "secret", "hidden commands are in no manual")
	groff := system.Tool(t, "groff")
	cmd := exec.Command(groff, "-man", "-Kutf8", "-Tutf8", "-wmac", "-wchar", "-wescape", "-wsyntax", "-z")
	cmd.Stdin = strings.NewReader(page)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err)
	assert.Empty(t, string(out))
}
