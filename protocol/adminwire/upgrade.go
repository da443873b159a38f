package adminwire

// UpgradeState says how far the upgrade from the previous release has come.
type UpgradeState string

// The states of an upgrade.
const (
	UpgradeRolling  UpgradeState = "rolling"  // a node is not known to run this release without a hold
	UpgradeHeld     UpgradeState = "held"     // by upgrade.hold
	UpgradeComplete UpgradeState = "complete" // this release's features are on, permanently
	UpgradeUnknown  UpgradeState = "unknown"  // the other nodes may have completed it
)

// CanReturn reports whether the previous release is known to read all data.
func (s UpgradeState) CanReturn() bool { return s == UpgradeHeld || s == UpgradeRolling }

// Describe explains the state of an upgrade from a release.
func (s UpgradeState) Describe(release string) string {
	switch s {
	case UpgradeRolling:
		return "in progress and not held; the data can return to " + release + " until the last node is upgraded"
	case UpgradeHeld:
		return "held; the data can return to " + release + ", and newer features are refused"
	case UpgradeComplete:
		return "complete; the data cannot return to " + release
	}
	return "unknown; ask a node that reaches a majority whether the data can return to " + release
}
