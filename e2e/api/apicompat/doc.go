// Package apicompat verifies that the stable Go packages are backward
// compatible with every released commit. docs/reference/compatibility.md lists
// the guarantees.
//
// The test reads the releases from git, so it requires a clone with full
// history.
package apicompat
