package fetch

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

// forbiddenError is an address that is not dialled.
type forbiddenError struct{ address netip.Addr }

func (e *forbiddenError) Error() string {
	return fmt.Sprintf("address %s is not dialled for modules: it is link-local, or a cloud gives credentials there", e.address)
}

// metadata are addresses of clouds' metadata services that are not link-local: Alibaba's, Azure's, AWS's and Google's.
var metadata = [...]netip.Addr{
	netip.MustParseAddr("100.100.100.200"), netip.MustParseAddr("168.63.129.16"), netip.MustParseAddr("fd00:ec2::254"), netip.MustParseAddr("fd20:ce::254"),
}

func forbidden(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return slices.Contains(metadata[:], a) || a.IsLinkLocalUnicast() || a.IsLinkLocalMulticast()
}

// dialer dials whatever is not forbidden. The address is looked at after names have been resolved, just before the connection is made.
func dialer(insecure bool) *http.Transport {
	d := &net.Dialer{Timeout: 30 * time.Second, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		if forbidden(to.Addr()) {
			return &forbiddenError{to.Addr()}
		}
		return nil
	}}
	return &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: d.DialContext, TLSHandshakeTimeout: 10 * time.Second, ForceAttemptHTTP2: true,
		TLSClientConfig: &tls.Config{InsecureSkipVerify: insecure}, //nolint:gosec // only for hosts that the operator has named
	}
}
