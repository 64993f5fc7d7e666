package hboneclient

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
)

// TestVerifyWaypointCert verifies that only a certificate with the expected
// identity and root is accepted.
func TestVerifyWaypointCert(t *testing.T) {
	mesh, err := ca.New()
	testutil.NoError(t, err)
	other, err := ca.New()
	testutil.NoError(t, err)
	shown, err := mesh.Issue("spiffe://cluster.local/ns/shop/sa/waypoint")
	testutil.NoError(t, err)
	leaf, err := x509.ParseCertificate(shown.Certificate[0])
	testutil.NoError(t, err)
	s := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
	for identity, good := range map[string]bool{
		"": true, "spiffe://cluster.local/ns/shop/sa/waypoint": true, "ns/shop/sa/waypoint": true,
		"spiffe://other.example/ns/shop/sa/waypoint": false, "ns/shop/sa/other": false, "sa/waypoint": false,
		"waypoint": false,
	} {
		if err := verifyWaypointCert(s, mesh.RootCertPool(), identity); (err == nil) != good {
			t.Errorf("verifyWaypointCert(%q) = %v, want valid = %v", identity, err, good)
		}
		if verifyWaypointCert(s, other.RootCertPool(), identity) == nil {
			t.Errorf("verifyWaypointCert(%q) with another mesh's root succeeded, want an error", identity)
		}
	}
	if verifyWaypointCert(&tls.ConnectionState{}, mesh.RootCertPool(), "") == nil {
		t.Error("verifyWaypointCert() without a certificate succeeded, want an error")
	}
}
