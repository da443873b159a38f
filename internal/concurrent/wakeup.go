package concurrent

// This file signals a goroutine through a channel of capacity 1.

// Wake signals c without blocking. Signals that have not been received yet merge into one.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
