package netns

import (
	"fmt"
	"os/exec"
)

// RequireIptables returns an error if iptables is not installed.
func RequireIptables() error {
	if _, err := exec.LookPath("iptables-restore"); err != nil {
		return fmt.Errorf("iptables is not installed; run make install-deps: %w", err)
	}
	return nil
}
