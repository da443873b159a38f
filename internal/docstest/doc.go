// Package docstest checks the manual: it runs its commands and programs, the tutorial and the examples of help, and
// follows its links. It has only tests.
package docstest
