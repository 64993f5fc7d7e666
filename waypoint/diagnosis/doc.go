// Package diagnosis finds out why a request or a TCP session failed, when it has, and writes that into the proxy's log.
//
// Whoever ends a request knows the kind of the failure, failures.Cause, and says it where it sets the response flag. [Case.Failure] adds what the
// configuration knows of it: the objects of istiod's metadata, what the endpoints have done before, what there would have been instead. All of
// that happens after a failure only; a request that succeeds does not come here.
//
// [Log] counts them, and has lines written by package eventlog.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package diagnosis
