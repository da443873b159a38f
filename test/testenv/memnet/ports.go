package memnet

// ResetPorts makes the network hand out ports from the first one again, so that the addresses in a test do not depend
// on the tests before it. No other test may be using the network.
func ResetPorts() {
	network.Lock()
	defer network.Unlock()
	network.serverPort, network.clientPort = 0, 0
}
