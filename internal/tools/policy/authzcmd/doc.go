// Package authzcmd implements "waypoint authz", the command-line interface to
// the authorization policy library. Each subcommand has its own file. The
// subcommands share the input flags (input_flags.go) and the exit codes
// (exit_codes.go).
//
// Decisions and findings are written to standard output. Notes and errors are
// written to standard error. All errors in the input are reported together,
// each with its file, line and field.
package authzcmd
