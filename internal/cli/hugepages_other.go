//go:build !linux

package cli

// disableHugePages does nothing, because only Linux has transparent huge pages.
func disableHugePages(string) error { return nil }
