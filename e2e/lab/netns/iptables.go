package netns

import (
	"bytes"
	"fmt"
	"os/exec"
	"strings"
)

// RequireIptables returns an error if iptables is not installed.
func RequireIptables() error {
	if _, err := exec.LookPath("iptables-restore"); err != nil {
		return fmt.Errorf("iptables is not installed; run make install-deps: %w", err)
	}
	return nil
}

// RestoreIptables replaces the tables that rules names, in the current
// namespace. The rules have the format of iptables-restore.
func RestoreIptables(rules string) error {
	cmd := exec.Command("iptables-restore")
	cmd.Stdin = strings.NewReader(rules)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("iptables-restore (Debian: package iptables): %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
