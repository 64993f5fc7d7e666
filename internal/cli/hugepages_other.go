//go:build !linux

package cli

// disableHugePages does nothing, because only Linux has transparent huge pages.
func disableHugePages() error { return nil }
