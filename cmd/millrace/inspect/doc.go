// Package inspect has the commands that work on a data directory without a broker. Dump explains one file. Verify and
// Repair show the work of broker/repair.
package inspect
