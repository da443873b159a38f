package config

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/internal/textfile"
)

const envPrefix = "MILLRACE_"

// otherEnv lists the MILLRACE_ variables that configure the command line instead of a key.
var otherEnv = []string{"MILLRACE_ADDR", "MILLRACE_CONTEXT", "MILLRACE_CONFIG", "MILLRACE_USER", "MILLRACE_PASSWORD_FILE", "MILLRACE_TOKEN_FILE", "MILLRACE_TLS_CA", "MILLRACE_CLIENT_CERT", "MILLRACE_CLIENT_KEY", "MILLRACE_URL", "MILLRACE_TOKEN", "MILLRACE_INSECURE_LOGIN"}

// Sources is what Load reads. Everything in it is optional.
type Sources struct {
	File  string            // name of the file, for messages
	Text  []byte            // its contents
	Env   []string          // NAME=value, as os.Environ returns; MILLRACE_* set keys, and paths may name any
	Flags map[string]string // by flag name without dashes: a key's Name or Flag

	// InUse reports whether path, the literal text of a key's value with its quotes, ~, $ or ; comment, already
	// holds what the key names. Load then keeps that path and adds a warning. nil means that none does.
	InUse func(key, path string) bool

	// Check returns further problems, such as a directory that cannot be written. It runs even if other keys are
	// wrong, so that all problems are reported at once; what it says about an invalid key is dropped.
	Check func(*Config) Problems
}

// Load reads and checks a whole configuration: flags override the environment, which overrides the file, which
// overrides the defaults. A value is checked even where another one overrides it. In paths, ~ and variables are
// expanded from Env.
//
// Errors: Problems, with every problem of all sources.
func Load(src Sources) (*Config, error) {
	var problems Problems
	c := defaults()
	// Later sources override earlier ones.
	entries := slices.Concat(parseFile(src.File, src.Text, &problems), envEntries(src.Env, &problems), flagEntries(src.Flags, &problems))
	// Problems that were found while reading the sources come first in the list, and sourceProblems is their number.
	// invalid collects the keys that have a problem of their own.
	sourceProblems := len(problems)
	invalid := make(map[string]bool)
	for i, e := range entries {
		if slices.Contains(pathKeys, e.key) {
			// A path is expanded and looked up only if no later source overrides it. An overridden one may be valid as
			// literal text, so its problem is dropped.
			if slices.ContainsFunc(entries[i+1:], func(later entry) bool { return later.key == e.key }) {
				e.problem = "" // an overridden path is not looked up, so it may be a valid literal one
			} else {
				var warning string
				if e, warning = src.resolvePath(e); warning != "" {
					c.warnings = append(c.warnings, warning)
				}
			}
		}
		invalid[e.key] = !c.apply(e, &problems)
	}
	// A problem from reading the sources, such as a key that is set twice, also makes its key invalid.
	for _, p := range problems[:sourceProblems] {
		invalid[p.Key] = p.Key != ""
	}
	var derived Problems
	c.checkTogether(&derived)
	if src.Check != nil {
		derived = append(derived, src.Check(c)...)
	}
	// A check of several keys is not reported if one of them is invalid, because it saw a value that the user did not
	// mean.
	for _, p := range derived {
		if !invalid[p.Key] && !slices.ContainsFunc(dependsOn[p.Key], func(key string) bool { return invalid[key] }) {
			problems.add(p.Origin, p.Key, p.Value, p.Message)
		}
	}
	if len(problems) > 0 {
		problems.sort()
		return nil, problems
	}
	return c, nil
}

// Lookup returns the text that the sources give a key, with a path expanded, or "" if they do not set it. It checks
// nothing, so that a command can find a running broker whose configuration has been edited wrongly.
func (src *Sources) Lookup(key string) string {
	var ignored Problems
	entries := slices.Concat(parseFile(src.File, src.Text, &ignored), envEntries(src.Env, &ignored), flagEntries(src.Flags, &ignored))
	for _, e := range slices.Backward(entries) {
		if e.key != key {
			continue
		}
		if slices.Contains(pathKeys, key) {
			e, _ = src.resolvePath(e) // the broker prints the warning
		}
		return e.value
	}
	return ""
}

// dependsOn lists the other keys that the checks of a key read. If one of them is invalid, those checks saw a value
// that the user did not mean.
var dependsOn = map[string][]string{
	"listen.client":              {"auth", "listen.insecure"},
	"listen.api":                 {"auth", "listen.insecure", "listen.client", "listen.http"},
	"listen.http":                {"listen.client"},
	"listen.peer":                {"cluster.secret_file", "cluster.tls_ca", "listen.client", "listen.http"},
	"cluster.tls_ca":             {"tls.cert", "cluster.tls_cert", "cluster.tls_names"},
	"cluster.tls_cert":           {"cluster.tls_ca", "cluster.tls_key"},
	"cluster.tls_key":            {"cluster.tls_cert"},
	"cluster.tls_names":          {"cluster.tls_ca"},
	"cluster.tls_mode":           {"cluster.tls_ca", "cluster.secret_file"},
	"cluster.second_secret_file": {"cluster.secret_file"},
	"legacy":                     {"auth"},
	"tls.cert":                   {"tls.key", "tls.client_ca"},
	"tls.client_ca":              {"tls.cert"},
	"limits.conn_inflight_bytes": {"limits.inflight_bytes"},
}

// Default returns the default configuration.
func Default() *Config { return defaults() }

// defaults returns a configuration in which every key has its default. The defaults are parsed and checked like any
// other value, so an invalid one in the table panics.
func defaults() *Config {
	c := &Config{origins: make(map[string]Origin, len(keys))}
	for i := range keys {
		if err := keys[i].assign(c, keys[i].Default); err != nil {
			panic("config: default of " + keys[i].Name + ": " + err.Error())
		}
		c.origins[keys[i].Name] = Origin{}
	}
	return c
}

// apply stores the value of one setting and records where it came from. If the key is unknown or the value is invalid,
// it adds a problem instead and returns false. The value is parsed into a copy of c, because a failed parse may
// overwrite the field.
func (c *Config) apply(e entry, problems *Problems) (ok bool) {
	k := lookup(e.key)
	if k == nil {
		problems.add(e.origin, e.key, "", "unknown key"+didYouMean(e.key, keyNames()))
		return false
	}
	if e.problem != "" {
		problems.add(e.origin, e.key, e.value, e.problem)
		return false
	}
	next := *c
	if err := k.assign(&next, e.value); err != nil {
		problems.add(e.origin, e.key, e.value, err.Error())
		return false
	}
	*c = next
	c.origins[k.Name] = e.origin
	return true
}

// argumentEntry is the entry of a variable or flag. Where no shell is involved, as with docker --env-file, the value
// still has its quotes and the CR of a CRLF.
func argumentEntry(key, text string, at Origin) entry {
	e := entry{key: key, value: strings.TrimRight(text, "\r\n"), literal: text, origin: at}
	if value, rest, ok := textfile.CutQuoted(e.value); ok && rest == "" {
		e.value = value
	}
	return e
}

// serviceVariable matches what Kubernetes puts into every pod for a Service named millrace or millrace-something.
// NAME_PORT counts only with a URL, so that a mistaken MILLRACE_PORT=7654 is still reported.
var serviceVariable = regexp.MustCompile(`^MILLRACE(_\w+)?_(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT=(tcp|udp|sctp)://|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?=)`)

// envEntries returns the settings that MILLRACE_* variables give, sorted by name. Any other variable with that prefix
// is reported as a probable misspelling, except those of the command line and those that Kubernetes adds for a Service.
func envEntries(env []string, problems *Problems) []entry {
	byEnv := make(map[string]*Key, len(keys))
	for i := range keys {
		byEnv[keys[i].Env()] = &keys[i]
	}
	var entries []entry
	for _, line := range slices.Sorted(slices.Values(env)) {
		name, value, _ := strings.Cut(line, "=")
		if !strings.HasPrefix(name, envPrefix) || slices.Contains(otherEnv, name) || serviceVariable.MatchString(line) {
			continue
		}
		at := Origin{Source: SourceEnv, Name: name}
		k := byEnv[name]
		if k == nil {
			problems.add(at, "", "", "unknown variable"+meantVariable(name, byEnv))
			continue
		}
		entries = append(entries, argumentEntry(k.Name, value, at))
	}
	return entries
}

// meantVariable suggests a variable with a similar name, or the variable of the key whose flag has this name.
func meantVariable(name string, byEnv map[string]*Key) string {
	short := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, envPrefix), "_", "-"))
	for i := range keys {
		if keys[i].Flag != "" && keys[i].Flag == short {
			return fmt.Sprintf("; did you mean %s?", keys[i].Env())
		}
	}
	return didYouMean(name, append(slices.Sorted(maps.Keys(byEnv)), otherEnv...))
}

// flagEntries returns the settings that the flags give, sorted by name. A key can be set by its full name or by a short
// flag. Using both is a problem, as is an unknown flag.
func flagEntries(flags map[string]string, problems *Problems) []entry {
	var entries []entry
	given := make(map[string]string, len(flags)) // key → flag
	for _, name := range slices.Sorted(maps.Keys(flags)) {
		at := Origin{Source: SourceFlag, Name: name}
		i := slices.IndexFunc(keys, func(k Key) bool { return k.Name == name || k.Flag != "" && k.Flag == name })
		if i < 0 {
			problems.add(at, "", "", "unknown flag"+didYouMean(name, FlagNames()))
			continue
		}
		key := keys[i].Name
		if first := given[key]; first != "" {
			problems.add(at, key, flags[name], "given twice (also as --"+first+")")
			continue
		}
		given[key] = name
		entries = append(entries, argumentEntry(key, flags[name], at))
	}
	return entries
}

// FlagNames returns the names of all flags that set a key, without dashes.
func FlagNames() []string {
	names := keyNames()
	for i := range keys {
		if keys[i].Flag != "" && keys[i].Flag != keys[i].Name {
			names = append(names, keys[i].Flag)
		}
	}
	return names
}

func keyNames() []string {
	names := make([]string, len(keys))
	for i := range keys {
		names[i] = keys[i].Name
	}
	return names
}

// didYouMean returns the end of an error message that suggests the name nearest to a misspelled word, or "" if none is
// near.
func didYouMean(word string, names []string) string {
	if near := parse.Nearest(word, names); near != "" {
		return fmt.Sprintf("; did you mean %s?", near)
	}
	return ""
}

// checkTogether checks the constraints that involve several keys, after all values have been read. Two listeners may
// both ask for port 0, since each then gets a free port. The default of listen.http may equal listen.client, because
// the broker then runs without that listener.
func (c *Config) checkTogether(problems *Problems) {
	c.checkSecurity(problems)
	c.checkCluster(problems)
	c.checkInMemory(problems)
	if c.Limits.ConnInflightBytes > c.Limits.InflightBytes {
		problems.add(c.origins["limits.conn_inflight_bytes"], "limits.conn_inflight_bytes", c.Text("limits.conn_inflight_bytes"),
			"the limit per connection must not exceed the total: limits.inflight_bytes is "+c.Text("limits.inflight_bytes")+
				" ("+c.origins["limits.inflight_bytes"].String()+")")
	}
	if from := c.origins["listen.http"]; from.Source != SourceDefault && c.Listen.Client == c.Listen.HTTP && !strings.HasSuffix(c.Listen.HTTP, ":0") {
		problems.add(from, "listen.http", c.Listen.HTTP, "the same address as listen.client")
	}
	if api := c.Listen.API; api != "off" && !strings.HasSuffix(api, ":0") && (api == c.Listen.Client || api == c.Listen.HTTP) {
		problems.add(c.origins["listen.api"], "listen.api", api, "the same address as listen.client or listen.http")
	}
}
