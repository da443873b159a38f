package adminwire

// Limits of a configuration reply.
const (
	MaxKeys     = 1000 // of a reply
	MaxProblems = 100  // of a reply
	MaxText     = 400  // bytes of a value, an origin or a problem
)

// Config requests or reloads a broker's configuration.
//
//wire:message label=CONFIG
type Config struct {
	Reload bool // reload it
}

// Key is one configuration key. After a reload, only the changed keys are returned.
//
//wire:message label=key
type Key struct {
	Name    string
	Value   string // in its text form; for secrets, only the file name
	Before  string // after a reload: the previous value
	Origin  string // the source of the value
	Restart bool   // after a reload: it takes effect at the next start
}

// ConfigReply has all keys of the configuration. After a reload it has the changed keys, or the problems that prevented
// the reload.
//
//wire:message label=CONFIG reply
type ConfigReply struct {
	Keys     []Key    `wire:"max=MaxKeys"`
	Problems []string `wire:"max=MaxProblems,item=problem"`
}

// Clip cuts a text to n bytes, so that a reply fits its frame.
func Clip(text string, n int) string {
	if len(text) <= n {
		return text
	}
	return text[:n-len("…")] + "…"
}
