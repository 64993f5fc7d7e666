package cluster

import (
	"crypto/tls"
	"errors"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

// A TLS session belongs to one endpoint, and HBONE connections resume none.
func TestTLSSessionKeys(t *testing.T) {
	handshake := compiled.Hop{TLS: &compiled.ClientTLS{Key: "shared"}}
	first, second, hbone := podEndpoint(1, handshake), podEndpoint(2, handshake), podEndpoint(3)
	hbone.Hops = slices.Insert(hbone.Hops, 1, handshake)
	cfg := compiled.Cluster{Endpoints: []*compiled.Endpoint{first, second, hbone}}
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, _ *Host) {
		var got []string
		f.manager.opts.ClientTLS = func(_ *compiled.ClientTLS, o identity.ConnOptions) (*tls.Config, error) {
			got = append(got, o.SessionKey)
			return nil, errors.New("no certificate")
		}
		for _, h := range f.cluster.Hosts() {
			_, _ = h.Connect(f.t.Context(), nil)
		}
		if want := []string{first.Key, second.Key, ""}; !slices.Equal(got, want) {
			f.t.Errorf("session keys = %q, want %q", got, want)
		}
	})
}
