package monitor

// Sample takes a sample as Run does.
func (m *Monitor) Sample() {
	m.sampling <- struct{}{}
	m.sample(true)
	<-m.sampling
}
