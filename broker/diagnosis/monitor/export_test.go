//go:build !skiplong

package monitor

import "github.com/millrace-mq/millrace/broker/diagnosis/activity"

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

// ProgressEntries is how many entries the last sample keeps for groups.
func (m *Monitor) ProgressEntries() int {
	t := m.lastProgress()
	return len(t.own) + len(t.shared) + len(t.firstSeen)
}

// ReadGroup reads a group in one partition.
func (m *Monitor) ReadGroup(group, topic string, partition uint32) activity.GroupReading {
	return m.readGroup(&groupPart{Group: []byte(group), Topic: topic, Partitions: []uint32{partition}})
}
