package guard

import "github.com/millrace-mq/millrace/broker/auth"

// Override puts a table in force that the cluster has committed, but that this node has not been able to Install. It
// takes the same form, and never waits for the disk. The table applies until the next Override or EndOverride.
func (g *Guard) Override(body []byte) error {
	table, err := auth.Decode(body)
	if err != nil {
		return err
	}
	g.setOverride(table)
	return nil
}

// EndOverride returns to the installed table.
func (g *Guard) EndOverride() {
	if g.override.Load() != nil {
		g.setOverride(nil)
	}
}

// setOverride puts a table in force instead of the stored one, or returns to the stored one if table is nil. It then
// has the server apply the change to its open connections.
func (g *Guard) setOverride(table *auth.Table) {
	g.overriding.Lock()
	if table != nil {
		table = table.WithOrigins(g.origins)
	}
	g.override.Store(table)
	g.overriding.Unlock()
	if g.installed != nil {
		g.installed()
	}
}
