package netguard

import (
	"net/netip"
	"testing"
)

func TestIsCloudMetadataAddr(t *testing.T) {
	for address, want := range map[string]bool{
		"169.254.169.254": true, "fe80::1%eth0": true, "224.0.0.251": true,
		"100.100.100.200": true, "::ffff:100.100.100.200": true, "168.63.129.16": true,
		"fd00:ec2::254": true, "FD00:EC2:0::254%eth0": true, "fd20:ce::254": true,
		"100.100.100.201": false, "10.0.0.1": false, "fd00:ec2::253": false, "192.0.2.1": false,
	} {
		if got := IsCloudMetadataAddr(netip.MustParseAddr(address)); got != want {
			t.Errorf("IsCloudMetadataAddr(%s) = %t, want %t", address, got, want)
		}
	}
}
