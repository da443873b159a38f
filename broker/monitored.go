package broker

// Space returns the size of the disk in bytes.
func (b *Broker) Space() (free, total uint64, err error) { return b.options.FS.Space() }

// HasSubscription reports whether the topic with that ID still has the queue with that generation.
func (b *Broker) HasSubscription(topic uint64, generation uint32) bool {
	t := b.topics.withID(topic)
	return t != nil && t.subscriptionOf(generation) != nil
}

// Generations returns the generation of each queue of a topic, by name.
func (b *Broker) Generations(topic uint64) map[string]uint32 {
	generations := map[string]uint32{}
	if t := b.topics.withID(topic); t != nil {
		for _, s := range t.subs.byGen.Range {
			generations[s.(*subscription).name] = s.(*subscription).generation
		}
	}
	return generations
}

// Generation returns the generation of a topic's queue, or 0 if there is none of that name.
func (b *Broker) Generation(topic uint64, name string) uint32 {
	t := b.topics.withID(topic)
	if t == nil || !b.catalog.replicated() {
		return b.Generations(topic)[name]
	}
	if s := b.catalog.subscription(t, name); s != nil { // a member's own table can be behind its metadata
		return s.generation
	}
	return 0
}
