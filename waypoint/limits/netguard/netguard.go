// Package netguard identifies addresses that the proxy must not connect to on
// behalf of an untrusted name or URL.
package netguard

import "net/netip"

// IsCloudMetadataAddr reports whether the address could belong to a cloud
// provider's metadata service, which hands out the node's credentials. That
// includes all link-local addresses.
func IsCloudMetadataAddr(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	switch a.String() {
	case "100.100.100.200", // Alibaba Cloud
		"168.63.129.16", // Azure
		"fd00:ec2::254", // AWS
		"fd20:ce::254":  // Google Cloud
		return true
	}
	return a.IsLinkLocalUnicast() || a.IsLinkLocalMulticast()
}
