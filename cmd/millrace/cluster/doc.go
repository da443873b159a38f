// Package cluster implements the commands that show, change, verify and recover a cluster. Package prepare writes the
// files of a new one.
package cluster
