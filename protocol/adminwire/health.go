package adminwire

// Health requests a broker's current problems.
//
//wire:message label=HEALTH
type Health struct {
	Topic string // only this topic; empty = all, and the broker as a whole
	After string // the last topic of the previous page; empty = the first page
}

// HealthReply lists the problems of the cluster and of the topics that the user may describe.
//
//wire:message label=HEALTH reply
type HealthReply struct {
	More     bool            // another page of topics follows
	Problems []HealthProblem `wire:"max=protocol.MaxListItems"` // those of /healthz; on the first page only
	Topics   []TopicHealth   `wire:"max=protocol.MaxListItems"` // every topic that is not ok, by name
}

// HealthProblem describes one problem.
type HealthProblem struct {
	Check string // process, disk, flush, clock, cluster, topic, storage, damage or transaction; later versions may add more
	Topic string // empty where it is about no single topic
	Text  string // what is wrong and what to do
}

// TopicHealth is the most serious state found in a topic.
type TopicHealth struct {
	Topic string
	State string // the most serious of unserved, failed, read-only, damaged and stuck; later versions may add more
}
