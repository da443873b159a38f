// Package overload fills the memory of real brokers and gateways in memory cgroups, through all protocols at once.
// Its tests take minutes, and run only with MILLRACE_OVERLOAD set, as in
//
//	make overload ONLY=FullMemory
package overload
