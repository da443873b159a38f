// Package gauge has the instruments of package bench: histograms, process usage, and the machine's description and
// limits.
package gauge
