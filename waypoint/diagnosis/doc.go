// Package diagnosis determines why a request or TCP session failed, and writes
// the result to the proxy's log.
//
// The code that fails a request knows the kind of failure, a failures.Cause,
// and records it along with the response flag. [Facts.DiagnoseFailure] adds
// context from the configuration: the objects named in istiod's metadata, the
// history of the endpoints, and the routes or ports that exist instead of the
// requested ones. This work happens only after a failure, so successful
// requests never reach this package.
//
// [Log] counts the failures and logs them through package eventlog.
package diagnosis
