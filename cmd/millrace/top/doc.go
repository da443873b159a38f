// Package top implements the commands that monitor a running broker: top for a terminal, and stat for line output.
package top
