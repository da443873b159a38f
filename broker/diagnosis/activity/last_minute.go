package activity

// LastMinute is an Account as the interfaces show it.
type LastMinute struct {
	Seconds    float64 `json:"seconds" doc:"The time that it covers in every partition: 50 to 60 s, or less for a new queue and after a restart, a failover or a failed write."`
	Partitions int     `json:"partitions" doc:"Those that it covers."`

	Jobs   Balance `json:"jobs" doc:"The backlog. Its terms are the totals of the sections entered, left and backlog."`
	Leases Balance `json:"leases" doc:"The jobs that workers hold. added counts deliveries, and removed is the total of the section deliveries."`

	Sections []Section `json:"sections" doc:"entered, backlog, left, not_entered, upcoming and deliveries."`
}

// Balance explains the change of a number: Before + Added - Removed = Now. Each term is measured by itself.
type Balance struct {
	Before  uint64 `json:"before"`
	Added   uint64 `json:"added"`
	Removed uint64 `json:"removed"`
	Now     uint64 `json:"now" doc:"before + added - removed."`
}

// Section is a group of lines that do not overlap.
type Section struct {
	Name  string  `json:"name"`
	Title string  `json:"title" doc:"For people."`
	Total *uint64 `json:"total,omitzero" doc:"The sum of its lines. Absent for upcoming, whose lines count different things."`
	Lines []Entry `json:"lines" doc:"Also those that are 0. A later release may add lines."`
}

// Entry is a line with its count.
type Entry struct {
	Name    string `json:"name"`
	Label   string `json:"label" doc:"For people."`
	Count   uint64 `json:"count"`
	Unusual bool   `json:"unusual,omitzero" doc:"It is not 0, and not on the direct path from a publish to an ack. Delays are not unusual."`
}

// sections has the order in which the interfaces show the groups: first the three that the backlog's balance uses.
var sections = []struct {
	group group
	title string
}{
	{entered, "Entered the queue"},
	{backlog, "In the queue now"},
	{left, "Left the queue"},
	{notEntered, "Did not enter"},
	{upcoming, "Outside the queue now"},
	{deliveries, "Deliveries ended"},
}

// lastMinute arranges the counts into the sections that the interfaces show, with the balances of jobs and leases. It
// returns nil if no partition keeps an account.
func (a *Account) lastMinute(held Held) *LastMinute {
	if a.Partitions == 0 {
		return nil
	}
	c := &a.Counts
	m := &LastMinute{
		Seconds:    Round(a.Covered.Seconds()),
		Partitions: a.Partitions,
		Jobs:       Balance{Before: c[BacklogBefore], Added: c.total(entered), Removed: c.total(left), Now: c.total(backlog)},
		Leases:     Balance{Before: c[LeasedBefore], Added: c[Delivered], Removed: c.total(deliveries), Now: c[Leased]},
	}
	for _, s := range sections {
		section := Section{Name: string(s.group), Title: s.title}
		if s.group != upcoming {
			section.Total = new(c.total(s.group))
		}
		for line := range Lines {
			if spec := &lineSpecs[line]; spec.group == s.group {
				section.Lines = append(section.Lines, Entry{Name: spec.name, Label: spec.label, Count: c[line], Unusual: c.isUnusual(line)})
			}
		}
		// Messages behind an open transaction are not in the account, but will also enter the queue.
		if s.group == upcoming {
			section.Lines = append(section.Lines, held.entry())
		}
		m.Sections = append(m.Sections, section)
	}
	return m
}
