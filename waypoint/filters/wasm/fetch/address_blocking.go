package fetch

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/limits/netguard"
)

// A forbiddenAddressError reports that modules must not be fetched from an
// address.
type forbiddenAddressError struct {
	address netip.Addr
	reason  string
}

func (e *forbiddenAddressError) Error() string {
	return fmt.Sprintf("fetching modules from %s is not allowed: %s", e.address, e.reason)
}

// checkAddress returns a *forbiddenAddressError if address is a link-local or
// cloud metadata address, or is in f.BlockedRanges. As the dialer's Control
// function, it runs after name resolution and just before connecting.
func (f *Fetcher) checkAddress(_, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	if netguard.IsCloudMetadataAddr(to.Addr()) || to == f.blockedAddrForTests {
		return &forbiddenAddressError{to.Addr(), "it is a link-local or cloud metadata address"}
	}
	for _, p := range f.BlockedRanges {
		if p.Contains(to.Addr().Unmap().WithZone("")) {
			reason := "BLOCKED_CIDRS_IN_TRAFFIC_EXTENSION_FETCH or BLOCKED_CIDRS_IN_WASM_FETCH contains " + p.String()
			return &forbiddenAddressError{to.Addr(), reason}
		}
	}
	return nil
}

// dialTimeout limits each connection attempt. It is short enough that a pod
// with an unreachable registry becomes ready within the 30 seconds of the
// startup probe in istiod's template.
const dialTimeout = 10 * time.Second

// newTransport returns the HTTP transport for fetching a module from host and
// from any servers that host redirects to.
func (f *Fetcher) newTransport(host string) *http.Transport {
	d := &net.Dialer{Timeout: dialTimeout, Control: f.checkAddress}
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         d.DialContext,
		TLSHandshakeTimeout: 10 * time.Second,
		ForceAttemptHTTP2:   true,
		TLSClientConfig: &tls.Config{
			InsecureSkipVerify: f.isInsecure(host), // only for hosts that the operator has listed
		},
	}
}
