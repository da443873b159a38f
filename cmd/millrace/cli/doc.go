// Package cli is the command-line framework: the command table and its parser, global flags, output as text, JSON or
// CSV, progress, errors and exit codes, help, and the generated reference.
//
// A program calls Run with its table. A command gets a Call, prints with Call.Rows and Call.Object, and returns an
// error. An error from WithCode or Usagef sets the exit code; for others it depends on the cause.
package cli
