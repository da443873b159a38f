// Package gauge has the instruments of package bench: histograms, process usage, and the machine's description and
// limits.
//
// Applications do not need this package. They use [github.com/millrace-mq/millrace/client].
package gauge
