package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestFallbackBetweenAddresses verifies when each address of an endpoint is
// dialed, and that no connection other than the returned one stays open.
func TestFallbackBetweenAddresses(t *testing.T) {
	for _, c := range []struct {
		addresses   string
		timeout     time.Duration
		chosen, tls bool
		want        string
	}{
		{addresses: "good other", want: "good at 0s: connected at 0s"},
		{addresses: "refuses silent good other", want: "refuses at 0s, silent at 0s, good at 300ms: connected at 300ms"},
		{addresses: "slow silent", want: "slow at 0s, silent at 300ms: connected at 1s"},
		{addresses: "late good", want: "late at 0s, good at 300ms: connected at 300ms"},
		{addresses: "[six] [six] good", want: "[six] at 0s, good at 0s: connected at 0s"},
		{addresses: "silent good", timeout: 30 * time.Millisecond, want: "silent at 0s, good at 15ms: connected at 15ms"},
		{
			addresses: "silent silent",
			timeout:   800 * time.Millisecond,
			want:      "silent at 0s, silent at 300ms: dial silent: context deadline exceeded",
		},
		{addresses: "closes refuses", tls: true, want: "closes at 0s, refuses at 0s: dial refuses: connection refused"},
		{
			addresses: "192.0.2.1:80 192.0.2.9:80",
			chosen:    true,
			want:      "192.0.2.1:80 at 0s: dial 192.0.2.1:80: connection refused",
		},
		{addresses: "192.0.2.9:80 nonsense", chosen: true, want: ": dial 192.0.2.9:80: 192.0.2.9 is an address of this node"},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			var mu sync.Mutex
			var seen []string
			m := NewManager(Options{
				DialPolicy: DialPolicy{ForbiddenLocalAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.9")}},
				ClientTLS: func(*compiled.ClientTLS, identity.ConnOptions) (*tls.Config, error) {
					return &tls.Config{ServerName: "a"}, nil
				},
				Dialer: dialerFunc(func(ctx context.Context, address string) (net.Conn, error) {
					mu.Lock()
					seen = append(seen, fmt.Sprint(address, " at ", time.Since(start)))
					mu.Unlock()
					return dialScripted(ctx, address)
				}),
			})
			defer m.Close()
			all := strings.Fields(c.addresses)
			hops := []compiled.Hop{{Dial: all[0], FallbackAddrs: all[1:], ClientChosen: c.chosen}}
			if c.tls {
				hops = append(hops, compiled.Hop{TLS: &compiled.ClientTLS{}})
			}
			m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{
				"c": {ConnectTimeout: c.timeout, Endpoints: []*compiled.Endpoint{{Key: "e", Weight: 1, Hops: hops}}},
			}})
			conn, err := m.Get("c").Hosts()[0].Connect(t.Context(), nil)
			result := fmt.Sprint(err)
			if err == nil {
				result = fmt.Sprint("connected at ", time.Since(start))
				conn.Reset(message.Cancel)
			}
			mu.Lock()
			defer mu.Unlock()
			if got := strings.Join(seen, ", ") + ": " + result; !strings.HasPrefix(got, c.want) {
				t.Errorf("connecting to %s: got %q, want %q", c.addresses, got, c.want)
			}
		})
	}
}

// dialScripted behaves as address says. The peer of a connection that is never
// closed blocks forever, which fails a synctest bubble.
func dialScripted(ctx context.Context, address string) (net.Conn, error) {
	switch address {
	case "good", "closes":
	case "slow":
		time.Sleep(time.Second)
	case "late": // succeeds just as it is canceled
		<-ctx.Done()
	case "silent":
		<-ctx.Done()
		return nil, ctx.Err()
	default:
		return nil, errors.New("connection refused")
	}
	client, server := net.Pipe()
	if address == "closes" {
		return client, server.Close()
	}
	go func() { _, _ = io.Copy(io.Discard, server) }()
	return client, nil
}

// TestLogicalDNSIsOneHost verifies that a LOGICAL_DNS name is one host, which
// follows the order of the DNS response and keeps its connections and its
// health unless the set of addresses changes.
func TestLogicalDNSIsOneHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"a": {"192.0.2.2", "192.0.2.1"}})
		m := NewManager(Options{Resolver: r})
		defer m.Close()
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": {DNS: &compiled.DNS{
			Logical:     true,
			RefreshRate: time.Second,
			Names:       []compiled.DNSName{{Host: "a", Port: 80, Template: compiled.Endpoint{Weight: 1}}},
		}}}})
		h := testutil.Must(m.Get("c").PickHost(&PickContext{}))
		version := h.SettingsVersion()
		for _, step := range []struct {
			records, want string
			keepsHost     bool
		}{
			{"192.0.2.2 192.0.2.1", "[192.0.2.2:80 192.0.2.1:80]", true},
			{"192.0.2.1 192.0.2.2 192.0.2.1", "[192.0.2.1:80 192.0.2.2:80]", true},
			{"192.0.2.1 192.0.2.3", "[192.0.2.1:80 192.0.2.3:80]", false},
		} {
			r.setAddrs("a", strings.Fields(step.records)...)
			time.Sleep(2 * time.Second)
			synctest.Wait()
			hosts := m.Get("c").Hosts()
			if len(hosts) != 1 {
				t.Fatalf("records %s: got %d hosts, want 1", step.records, len(hosts))
			}
			if got := fmt.Sprint(allAddresses(&hosts[0].Endpoint().Hops[0])); got != step.want {
				t.Errorf("records %s: got %s, want %s", step.records, got, step.want)
			}
			if kept := hosts[0] == h && version.isUpToDate(); kept != step.keepsHost {
				t.Errorf("records %s: host and connections kept = %t, want %t", step.records, kept, step.keepsHost)
			}
		}
	})
}

// TestShortConnectTimeoutDoesNotLimitTunnel verifies that a tunnel gets the
// longer of its own cluster's connect timeout and the endpoint's.
func TestShortConnectTimeoutDoesNotLimitTunnel(t *testing.T) {
	for _, c := range []struct {
		endpoint, tunnel, delay time.Duration
		ok                      bool
	}{
		{30 * time.Millisecond, 10 * time.Second, 300 * time.Millisecond, true},
		{time.Second, 100 * time.Millisecond, 300 * time.Millisecond, true},
		{30 * time.Millisecond, 100 * time.Millisecond, 300 * time.Millisecond, false},
	} {
		ep := podEndpoint(1)
		ep.Hops[len(ep.Hops)-1].ConnectTimeout = c.tunnel
		cfg := compiled.Cluster{ConnectTimeout: c.endpoint, Endpoints: []*compiled.Endpoint{ep}}
		runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
			f.setTunnelBehavior(c.delay, false)
			conn, err := h.Connect(context.Background(), nil)
			if err == nil {
				conn.Reset(message.Cancel)
			}
			if (err == nil) != c.ok {
				f.t.Errorf("connecting with %+v: got error %v, want success = %t", c, err, c.ok)
			}
		})
	}
}
