package fetch

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/netguard"
)

// forbiddenError is an address that is not dialled.
type forbiddenError struct {
	address netip.Addr
	reason  string
}

func (e *forbiddenError) Error() string {
	return fmt.Sprintf("fetching modules from %s is not allowed: %s", e.address, e.reason)
}

// admit refuses what is forbidden. It sees an address after names have been resolved, just before the connection is made.
func (f *Fetcher) checkAddress(_, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	if netguard.IsMetadata(to.Addr()) || to == f.testBlockedAddr {
		return &forbiddenError{to.Addr(), "it is a link-local or cloud metadata address"}
	}
	for _, p := range f.Blocked {
		if p.Contains(to.Addr().Unmap().WithZone("")) {
			return &forbiddenError{to.Addr(), "BLOCKED_CIDRS_IN_WASM_FETCH contains " + p.String()}
		}
	}
	return nil
}

// dialTimeout is short enough that a pod with an unreachable registry becomes
// ready within the 30 seconds of the startup probe in istiod's template.
const dialTimeout = 10 * time.Second

// transport is for the server of a module, and for those that it sends on to.
func (f *Fetcher) newTransport(host string) *http.Transport {
	d := &net.Dialer{Timeout: dialTimeout, Control: f.checkAddress}
	return &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: d.DialContext, TLSHandshakeTimeout: 10 * time.Second,
		ForceAttemptHTTP2: true,
		TLSClientConfig: &tls.Config{
			InsecureSkipVerify: f.isInsecure(host),
		}, //nolint:gosec // only for hosts that the operator has named
	}
}
