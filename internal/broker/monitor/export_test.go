package monitor

// Sample takes a sample as Run does.
func (m *Monitor) Sample() {
	m.sampling <- struct{}{}
	m.sample(true)
	<-m.sampling
}

// Pause keeps Run from taking samples until resume is called.
func (m *Monitor) Pause() (resume func()) {
	m.sampling <- struct{}{}
	return func() { <-m.sampling }
}
