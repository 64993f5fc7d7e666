package fetch

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// TestCheckAddressRejectsForbiddenAddresses verifies which addresses
// checkAddress rejects. It does not dial any of them.
func TestCheckAddressRejectsForbiddenAddresses(t *testing.T) {
	for address, want := range map[string]bool{
		"169.254.169.254:80": true, "[::ffff:169.254.169.254]:80": true, "[fe80::1]:80": true,
		"[fe80::1%eth0]:443": true, "224.0.0.1:80": true,
		"100.100.100.200:80": true, "168.63.129.16:80": true, "[fd00:ec2::254]:80": true, "[fd20:ce::254]:80": true,
		"10.96.0.1:443": false, "100.100.100.201:80": false, "127.0.0.1:5000": false, "[2001:db8::1]:443": false,
	} {
		var forbidden *forbiddenAddressError
		err := new(Fetcher).checkAddress("tcp", address, nil)
		if errors.As(err, &forbidden) != want || (!want && err != nil) {
			t.Errorf("checkAddress(%q) = %v, want forbidden = %v", address, err, want)
		}
	}
}

// TestForbiddenAddressIsNeverDialed verifies that a forbidden address is not
// dialed, whether it is configured or the target of a redirect, and that the
// download is not retried.
func TestForbiddenAddressIsNeverDialed(t *testing.T) {
	blocked := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the forbidden server received %s, want no request", r.URL)
	}))
	defer blocked.Close()
	var redirects atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" { // the registry client's first request
			redirects.Add(1)
			http.Redirect(w, r, blocked.URL+"/secret", http.StatusFound)
		}
	}))
	defer server.Close()
	f := &Fetcher{
		RetryDelay:          time.Millisecond,
		blockedAddrForTests: netip.MustParseAddrPort(blocked.Listener.Addr().String()),
	}
	for url, want := range map[string]int64{
		blocked.URL: 0, server.URL + "/plugin.wasm": 1, "oci://" + server.Listener.Addr().String() + "/plugin:1": 1,
	} {
		_, err := f.FetchModule(t.Context(), ModuleSource{URL: url})
		n := redirects.Swap(0)
		if err == nil || !strings.Contains(err.Error(), "from 127.0.0.1 is not allowed") {
			t.Errorf("fetching %s: error = %v, want 127.0.0.1 rejected", url, err)
		}
		if n != want {
			t.Errorf("fetching %s: redirects = %d, want %d", url, n, want)
		}
	}
}
