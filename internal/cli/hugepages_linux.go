package cli

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"
)

// disableHugePages keeps the Go heap out of transparent huge pages. When the
// runtime releases part of a huge page, the kernel keeps charging the container
// for all of it, and no statistic shows that. At the limit, the kernel then evicts
// the proxy's code, which stalls requests for seconds. modeFile holds the
// system's setting.
func disableHugePages(modeFile string) error {
	// In this mode, only the buffers of xdsclient get huge pages, and it releases
	// them whole.
	if mode, err := os.ReadFile(modeFile); err == nil && bytes.Contains(mode, []byte("[madvise]")) {
		return nil
	}
	return unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0)
}
