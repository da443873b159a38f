// Package boundary names the crash points of a broker. A build with the tag faults can be told to exit at one; in
// other builds they do nothing.
package boundary
