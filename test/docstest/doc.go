// Package docstest checks the manual: it runs its commands and programs, the tutorial and the examples of help, and
// follows its links. It also lists the commands of the operators' pages for the tests that run them elsewhere.
package docstest
