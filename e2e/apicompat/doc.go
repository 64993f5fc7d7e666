// Package released has programs that were written against earlier versions. Each uses all that the public packages had then, with the types that it had, and
// has to compile. docs/reference/compatibility.md says what is promised.
//
// There is one for each version that counts as released. This makes the next:
//
//	git worktree add --detach /tmp/released VERSION
//	go run ./released/gen -version VERSION /tmp/released > released/main_VERSION_test.go
package apicompat
