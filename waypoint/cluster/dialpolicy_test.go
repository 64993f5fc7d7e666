package cluster

import (
	"net/netip"
	"testing"
)

// TestDialPolicyRejectsCloudMetadata verifies that the dial policy rejects the
// addresses of cloud metadata services. It calls the policy check directly, so
// no address is ever dialed.
func TestDialPolicyRejectsCloudMetadata(t *testing.T) {
	for _, text := range []string{"100.100.100.200", "::ffff:168.63.129.16", "fd00:ec2::254", "fd20:ce::254"} {
		a := netip.MustParseAddr(text)
		if (&DialPolicy{}).checkAddr(a) == nil {
			t.Errorf("%s is reachable by default", a)
		}
		exception := &DialPolicy{AllowedRanges: []netip.Prefix{netip.PrefixFrom(a.Unmap(), a.Unmap().BitLen())}}
		if err := exception.checkAddr(a); err != nil {
			t.Errorf("checkAddr(%s) with an exception = %v, want nil", a, err)
		}
	}
}
