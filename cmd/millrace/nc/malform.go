package nc

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/netutil"
	"github.com/millrace-mq/millrace/protocol"
)

// malformFacts is the summary of nc malform.
type malformFacts struct {
	Cases     int      `json:"cases"`
	Refused   int      `json:"refused"`
	Closed    int      `json:"closed"`
	Accepted  int      `json:"accepted"`
	Silent    int      `json:"silent"`
	Failed    int      `json:"failed"`
	Unhealthy []string `json:"unhealthy"`
	Before    uint64   `json:"memory_before"`
	After     uint64   `json:"memory_after"`
	Seconds   float64  `json:"seconds"`
	Seed      uint64   `json:"seed"`
}

// Malform is nc malform.
var Malform = cli.Command{
	Name:    "nc malform",
	Summary: "Test a broker with malformed frames",
	Help: "# Use only your own broker\n" +
		"An address on another machine needs --i-own-this.\n" +
		"A well-behaved client publishes, reads and pings after each frame's cases, and the broker's memory is sampled. " +
		"Only topics and other objects named nc-malform-… are created and removed. With --user or --token-file, that " +
		"client and all cases except AUTH and those before HELLO authenticate as that user. Use an admin, to reach the " +
		"requests about users, rules and tokens.\n" +
		"# The cases\n" +
		"For each opcode and class, it sends each number as 0, 1, its maximum, one more and one less than its value, " +
		"2^31, 2^32−1 and its limits; sizes and counts that do not match the bytes; the frame and its payload truncated " +
		"at each byte; other classes; and DATA frames with each byte altered, with and without a corrected checksum.\n" +
		"Each case has its own connection. A case fails if the broker accepts malformed input, or neither responds nor " +
		"disconnects. Values that may be valid can be accepted or refused.\n" +
		"# Output and exit codes\n" +
		"The exit code is 1 if a case fails or the well-behaved client is affected. --show prints the failed cases, or " +
		"all.",
	Examples: "millrace nc malform --only PING --seed 1 # one kind of frame, each field wrong once",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		own := fs.Bool("i-own-this", false, "allow a broker on another machine that you own")
		only := fs.String("only", "", "send only these `NAMES`: comma-separated opcodes and classes")
		every := fs.Int("every", 1, "send one in `N` cases, chosen by --seed")
		seed := fs.Uint64("seed", 0, "random seed `N`; chosen if omitted")
		show := cli.ChoiceVar(fs, "show", "failed", "print cases, `WHICH`: failed or all", "all")
		return func(ctx context.Context, c *cli.Call) error {
			if !*own && !netutil.AllAddrs(c.Addr, loopback) {
				return cli.Usagef("nc malform: %s is not this machine; give --i-own-this to send it malformed frames", c.Addr)
			}
			login, err := c.Login()
			if err != nil {
				return err
			}
			var enter func(net.Conn, *protocol.Reader) error
			if len(login) > 0 && c.Named() {
				enter = c.Authenticate
			}
			if !cli.Given(fs, "seed") {
				*seed = rand.Uint64() >> 32
			}
			rows := c.Rows("frame", "field", "what", "verdict", "status", "us", "failed", "bytes")
			progress := c.StartProgress("nc malform", "cases", 0)
			r, err := RunMalformed(ctx, MalformOptions{Addr: c.Addr, Dial: c.Dial, Client: login, Enter: enter, Patience: c.Patience(), Only: splitNames(*only), Every: *every, Seed: *seed, Report: func(k MalformedCase) error {
				progress.Add(1)
				if k.Failed != "" || *show == "all" {
					rows.Add(k.Base, k.Field, k.What, string(k.Verdict), k.Status, k.Micros, k.Failed, fmt.Sprintf("%x", k.Bytes[:min(len(k.Bytes), 256)]))
				}
				return rows.Err()
			}})
			progress.Finish()
			if err != nil {
				return err
			}
			if r.Failed > 0 || *show == "all" {
				if err := rows.Flush(); err != nil {
					return err
				}
			}
			facts := malformFacts{r.Cases, r.Refused, r.Closed, r.Accepted, r.Silent, r.Failed, r.Unhealthy, r.Before, r.After, r.Seconds, *seed}
			err = c.Object(facts, func(w io.Writer) {
				for _, u := range r.Unhealthy {
					fmt.Fprintf(w, "!! %s\n", cli.Printable(u))
				}
				fmt.Fprintf(w, "%s in %.1f s: %d refused, %d closed, %d accepted, %d silent; %d failed; memory %s → %s; seed %d\n", cli.Plural(r.Cases, "case"), r.Seconds,
					r.Refused, r.Closed, r.Accepted, r.Silent, r.Failed, cli.HumanSize(int64(r.Before)), cli.HumanSize(int64(r.After)), *seed)
			})
			if err == nil && (r.Failed > 0 || len(r.Unhealthy) > 0) {
				return cli.WithCode(cli.ExitRuntime, nil)
			}
			return err
		}
	},
}

// loopback reports whether an address is this machine's own.
func loopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	ip := net.ParseIP(strings.Trim(host, "[]"))
	return strings.EqualFold(host, "localhost") || ip != nil && ip.IsLoopback()
}
