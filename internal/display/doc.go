// Package display writes values for people: counts and sizes as they read them, and users' text so that it cannot act
// on the terminals, log viewers and spreadsheets that show it.
package display
