// Package rpc has what many kinds of requests have in common: whether a failed request may have taken effect, the
// check of a request's rights in advance, and the flags of a publish that are not public.
package rpc
