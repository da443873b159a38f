// Package benchmark implements the bench commands: loads, scenarios and the limits of the machine.
package benchmark
