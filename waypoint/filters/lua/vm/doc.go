// Package vm is a Lua interpreter with limits on CPU time and memory.
//
// It implements the language that Envoy's LuaJIT accepts: Lua 5.1 with goto,
// the bit library and LuaJIT's Lua 5.2 compatibility option. It has no access
// to files, processes or C code.
//
// # Structure
//
// Source text passes through lexer.go, parser.go and the compile*.go files and
// becomes code for the register machine in execute.go. Calls between Lua
// functions, metamethods and pcall do not use the Go stack, so a coroutine is
// only a slice of values and a slice of frames (call_stack.go). The lib*.go
// files hold the standard library.
//
// # Limits
//
// A timer makes a running task check its CPU time (time_limit.go). Every
// allocation is counted and reserved from a [Budget] (memory_accounting.go).
// Exceeding a limit aborts the task with an error that pcall and
// coroutine.resume cannot catch.
//
// # Errors
//
// Functions that run inside a task report errors by panicking with an *[Error].
// The methods that start a task recover from every panic and return an error.
//
// This package is internal to the proxy and may change with any release: see
// docs/reference/compatibility.md.
package vm
