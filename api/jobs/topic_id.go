package jobs

import "strconv"

// Base is a way to write a topic's ID.
type Base int

// HTTP writes the ID in decimal, and the command line in hexadecimal.
const Decimal, Hexadecimal Base = 10, 16

// ParseTopicID reads a topic's ID in either base. Text that is valid in both is read in the usual one, unless the topic
// has the ID that the other gives.
func ParseTopicID(text string, usual Base, topicHas func(id uint64) bool) (uint64, error) {
	otherBase := Decimal
	if usual == Decimal {
		otherBase = Hexadecimal
	}
	id, err := strconv.ParseUint(text, int(usual), 64)
	other, otherErr := strconv.ParseUint(text, int(otherBase), 64)
	if otherErr == nil && (err != nil || topicHas(other)) {
		return other, nil
	}
	return id, err
}
