package cli

import (
	"flag"
	"fmt"

	"github.com/millrace-mq/millrace/client"
)

// Setting is one connection setting of a command, and its source.
type Setting struct {
	Name   string `json:"setting"` // of the flag
	Value  string `json:"value"`
	Origin string `json:"origin"` // flag, environment, context NAME or default
}

// Origins of settings that do not come from a context.
const (
	OriginFlag        = "flag"
	OriginEnvironment = "environment"
	OriginDefault     = "default"
)

// settingSource describes one connection setting: the names of its flag and environment variable, where its value is
// stored, and how to read it from a context.
type settingSource struct {
	name, env string
	value     *string
	of        func(NamedContext) string
}

func (c *Call) settingSources() []settingSource {
	type file = NamedContext
	return []settingSource{
		{"addr", "MILLRACE_ADDR", &c.Addr, func(f file) string { return f.Addr }},
		{"user", "MILLRACE_USER", &c.login.user, func(f file) string { return f.User }},
		{"password-file", "MILLRACE_PASSWORD_FILE", &c.login.password, func(f file) string { return f.PasswordFile }},
		{"token-file", "MILLRACE_TOKEN_FILE", &c.login.token, func(f file) string { return f.TokenFile }},
		{"tls-ca", "MILLRACE_TLS_CA", &c.login.ca, func(f file) string { return f.TLSCA }},
		{"tls-cert", "MILLRACE_CLIENT_CERT", &c.login.cert, func(f file) string { return f.TLSCert }},
		{"tls-key", "MILLRACE_CLIENT_KEY", &c.login.key, func(f file) string { return f.TLSKey }},
	}
}

// settingGroups groups settings that must come from one source. If a source sets one of them, the rest are ignored in sources
// of lower precedence, so that one broker's token is never sent in place of another's password.
var settingGroups = [][]string{{"user", "password-file", "token-file"}, {"tls-cert", "tls-key"}}

// resolveSettings resolves the connection settings from flags, the environment, the context and the defaults, in that order. A
// context's credentials are only for its own broker, so the current context, or that of MILLRACE_CONTEXT, is ignored if
// --addr or MILLRACE_ADDR is set. --context is a flag, and overrides the environment.
//
// Errors: NotFound for a context that is not there; of the file.
func (c *Call) resolveSettings(fs *flag.FlagSet) error {
	sources := c.settingSources()
	c.settings = make([]Setting, len(sources))
	// Record each setting's value and origin so far.
	for i, l := range sources {
		s := Setting{Name: l.name, Value: *l.value, Origin: OriginDefault}
		switch {
		case Given(fs, l.name) || l.name == "addr" && Given(fs, "a"):
			s.Origin = OriginFlag
		case c.Getenv(l.env, "") != "":
			s.Origin = OriginEnvironment
		}
		c.settings[i] = s
	}
	// Apply the context if --context names it, or if no address was given.
	named := c.context != ""
	c.dropWeaker(named)
	if !named {
		c.context = c.Getenv("MILLRACE_CONTEXT", "")
	}
	if named || c.settings[0].Origin == OriginDefault { // settings[0] is the address
		if err := c.applyContext(sources); err != nil {
			return err
		}
	}
	// Expand ~ in file names, and store the results in the call.
	for i, l := range sources {
		if l.value != &c.Addr && l.value != &c.login.user { // all other settings name files
			c.settings[i].Value = c.expandHome(c.settings[i].Value)
		}
		*l.value = c.settings[i].Value
	}
	c.Addr = WithDefaultPort(c.Addr)
	c.settings[0].Value = c.Addr
	if c.Addr == "" {
		c.Addr = client.DefaultAddr
		c.settings[0] = Setting{"addr", c.Addr, OriginDefault}
	}
	return nil
}

// dropWeaker discards the connection settings from the environment that the command line overrides. If named is set,
// --context was given, and all of them are discarded. Otherwise a token and a user with a password are alternatives, so
// a flag for one discards the environment's other. A user from a flag may still take its password from the environment.
func (c *Call) dropWeaker(named bool) {
	user, password, token := &c.settings[1], &c.settings[2], &c.settings[3]
	loginByFlag := user.Origin == OriginFlag || password.Origin == OriginFlag
	tokenByFlag := token.Origin == OriginFlag
	for i := range c.settings {
		s := &c.settings[i]
		overridden := named
		switch s {
		case token:
			overridden = overridden || loginByFlag
		case user, password:
			overridden = overridden || tokenByFlag
		}
		if s.Origin == OriginEnvironment && overridden {
			*s = Setting{Name: s.Name, Origin: OriginDefault}
		}
	}
}

// applyContext fills in the connection settings that are still unset from the selected or current context, which is a
// saved address with its credentials. Settings that belong together (settingGroups) must come from one source, so if
// one of them is already set, the context supplies none of them.
func (c *Call) applyContext(sources []settingSource) error {
	book, err := c.ReadContexts()
	if err != nil {
		return err
	}
	name := c.context
	if name == "" {
		name = book.Current
	}
	if name == "" {
		return nil
	}
	file, ok := book.Contexts[name]
	if !ok {
		return NoContext(book, name)
	}
	c.context = name
	// isSet marks the settings that the context must not supply: those with a value, and the others in their groups.
	isSet := make(map[string]bool)
	for _, s := range c.settings {
		isSet[s.Name] = s.Origin != OriginDefault
	}
	for _, group := range settingGroups {
		taken := false
		for _, n := range group {
			taken = taken || isSet[n]
		}
		for _, n := range group {
			isSet[n] = taken
		}
	}
	for i, l := range sources {
		if value := l.of(file); value != "" && !isSet[l.name] {
			c.settings[i] = Setting{l.name, value, "context " + name}
		}
	}
	return nil
}

// NoContext returns the error for an unknown context.
func NoContext(book *ContextBook, name string) error {
	return WithCode(ExitNotFound, fmt.Errorf("there is no context %q%s; millrace context ls lists them", name, Suggestion(name, book.Names(), "")))
}

// Settings returns the connection settings and their sources; empty for offline commands.
func (c *Call) Settings() []Setting { return c.settings }

// ContextPath returns the path of the contexts file, or "" if there is no configuration directory.
func (c *Call) ContextPath() string { return ContextsPath(c.Getenv) }

// ReadContexts returns the current user's contexts.
//
// Errors: exit code 78 for a file that cannot be used.
func (c *Call) ReadContexts() (*ContextBook, error) {
	book, err := ReadContexts(c.ContextPath())
	if err != nil {
		return nil, WithCode(ExitConfig, fmt.Errorf("contexts: %w", err))
	}
	return book, nil
}
