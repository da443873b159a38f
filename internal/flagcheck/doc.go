// Package flagcheck refuses the mistakes in a command line that package flag accepts in silence: empty values and
// repeated flags.
package flagcheck
