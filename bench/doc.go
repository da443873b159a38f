// Package bench measures a broker and the machine under it.
//
// It has what all measurements share: a latency histogram with a known error, self-verifying payloads, an exact count
// of lost, duplicated, reordered and altered messages, receipts that record how a figure was taken, the limits of the
// machine, and a frame-at-a-time baseline broker. Process and directory usage come from Linux interfaces; elsewhere
// they are "unknown" or errors.ErrUnsupported.
//
// The load generator and the broker usually share one machine, so a rate includes the cost of both. The broker's CPU
// time does not, and is the figure to compare. In a virtual machine, the first write to a page of memory costs
// several times more than later ones, so compare only runs that follow a run of the same size.
package bench
