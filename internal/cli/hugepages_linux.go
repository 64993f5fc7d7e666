package cli

import "golang.org/x/sys/unix"

// disableHugePages turns off transparent huge pages for this process. When the Go
// runtime releases part of a huge page, the kernel keeps charging the container
// for all of it, and no statistic shows that. At the limit, the kernel then evicts
// the proxy's code, which stalls requests for seconds.
func disableHugePages() error { return unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0) }
