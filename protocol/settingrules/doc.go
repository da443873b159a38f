// Package settingrules has the rules that a broker and its clients share about the settings of topics and queues:
// combinations that are refused, warnings, revisions and labels. Package settings describes each single setting.
package settingrules
