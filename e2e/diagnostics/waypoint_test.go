package diagnostics

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// The troubles of the waypoint itself: they have no request, and last.
func TestTroublesOfTheWaypoint(t *testing.T) {
	log := &lines{}
	m := fake.Start(t, fake.Options{Log: slog.NewTextHandler(log, nil)})
	w := &world{m, log, ports(t, m.Server)}
	agree := func(w *world, r row) {
		t.Helper()
		fake.Eventually(t, r.title, func() error { return w.agrees(&r) })
	}

	other, err := testmesh.NewCA() // the mesh's CA was changed, and this client has the new one alone
	testutil.NoError(t, err)
	client, err := other.Issue("default", "sleep")
	testutil.NoError(t, err)
	cfg := client.TLS("")
	dial := func() {
		if c, err := tls.Dial("tcp", m.Server.Addresses()[0].String(), cfg); err == nil {
			_, _ = io.ReadAll(c) // it is refused after the handshake
			_ = c.Close()
		}
	}
	dial()
	agree(w, row{title: "clients do not trust the waypoint", problem: "clients_refused", reason: "clients reject the waypoint's certificate", lookAt: "the same root certificate"})
	cfg.VerifyConnection = nil // one that trusts everybody
	dial()
	agree(w, row{title: "the waypoint does not trust its clients", problem: "clients_refused", reason: "the waypoint rejects the certificates of clients", lookAt: "the same root certificate"})

	late := &lines{}
	s, err := waypoint.New(waypoint.Config{
		Node: m.Server.Node(), XDS: xdsclient.Config{Target: m.Istiod.Addr, Plaintext: true}, Secrets: identity.NewStore(identity.StoreOptions{}),
		Listen: func(netip.AddrPort) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }, Logger: slog.New(slog.NewTextHandler(late, nil)),
	})
	testutil.NoError(t, err)
	go func() { _ = s.Run(t.Context()) }() // ends with the test
	agree(&world{m, late, ports(t, s)}, row{title: "no certificate yet", problem: "certificate", reason: "no workload certificate has been issued", lookAt: "Check the logs of istiod"})

	m.Istiod.Stop()
	agree(w, row{title: "istiod is away", problem: "istiod_away", reason: "istiod is unreachable", lookAt: "Check that istiod is running"})
}

// Forty services fail alike, again and again. A new cause has its line at once all the same.
func TestNewCauseAmongMany(t *testing.T) {
	var manifests strings.Builder
	for i := range 40 {
		fmt.Fprintf(&manifests, "apiVersion: v1\nkind: Service\nmetadata: {name: s%d}\nspec: {clusterIP: 10.96.2.%d, selector: {app: nobody}, ports: [{name: http, port: 80}]}\n---\n", i, i+1)
	}
	log := &lines{}
	m := fake.Start(t, fake.Options{Manifests: manifests.String(), Log: slog.NewTextHandler(log, nil)})
	for begin := time.Now(); time.Since(begin) < 12*time.Second; {
		for i := range 40 {
			m.Do(t, fmt.Sprintf("GET s%d:80/ => 503", i))
		}
	}
	m.Do(t, "GET echo:80/ do-status:500 => 500")
	asked := time.Now()
	fake.Eventually(t, "the new cause", func() error {
		if !log.has("cause=endpoint_error") {
			return fmt.Errorf("not among %s", log)
		}
		return nil
	})
	if took := time.Since(asked); took > 2*time.Second {
		t.Errorf("the new cause waited %v for old ones", took)
	}
}
