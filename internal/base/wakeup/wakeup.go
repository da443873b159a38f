// Package wakeup signals a goroutine through a channel of capacity 1.
package wakeup

// Send signals c without blocking. Signals that have not been received yet merge into one.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
