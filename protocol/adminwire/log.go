package adminwire

// Limits of the log messages.
const (
	MaxLevelMillis = 24 * 3600 * 1000 // longest duration of a temporary level
	MaxLines       = 40               // of a page
)

// LogLevel sets or requests the log level.
//
//wire:message label=LOG_LEVEL
type LogLevel struct {
	Level  string // debug, info, warn or error; empty = do not change it
	Millis uint32 // until log.level applies again; 0 = until it is set again or the broker stops
}

// LogLevelReply is the current log level.
//
//wire:message label=LOG_LEVEL reply
type LogLevelReply struct {
	Level      string
	Before     string // the level before the request
	Configured string // log.level
	LeftMillis uint32 // until log.level applies again; 0 = no temporary level
}

// LogLines requests buffered log lines by number.
//
//wire:message label=LOG_LINES
type LogLines struct {
	After uint64 // lines after this number; 0 = from the oldest
}

// LogLinesReply is one page of lines.
//
//wire:message label=LOG_LINES reply
type LogLinesReply struct {
	More  bool     // another page follows
	Last  uint64   // number of the last line, or the requested number if there are none
	Lines []string `wire:"max=MaxLines,item=line"`
}
