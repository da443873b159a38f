// Package housetest checks the source rules of the whole tree, such as the order of the layers. It has only tests;
// make house runs them.
package housetest
