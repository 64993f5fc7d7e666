package config

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
)

// lastGood returns the report's one part that is held back.
func lastGood(t *testing.T, r *Report) Behind {
	t.Helper()
	if len(r.Behind) != 1 || !r.Behind[0].LastGood || r.Behind[0].Reason == "" {
		t.Fatalf("behind: %+v", r.Behind)
	}
	return r.Behind[0]
}

// A cluster that cannot be honoured stays as it was, and gets new endpoints even so.
func TestLastGoodCluster(t *testing.T) {
	c, res := New(doubles()), samples(t)
	good, _ := c.Compile(res)
	edit(t, res.Clusters, hello5000, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.ClusterDiscoveryType = &clusterv3.Cluster_ClusterType{ClusterType: &clusterv3.Cluster_CustomClusterType{Name: "typo"}}
	})
	edit(t, res.Endpoints, hello5000, &endpointv3.ClusterLoadAssignment{}, func(m *endpointv3.ClusterLoadAssignment) {
		m.Endpoints[0].LbEndpoints = m.Endpoints[0].LbEndpoints[:1]
	})
	p, report := c.Compile(res)
	if x := p.Clusters[hello5000]; x.Refused != nil || c.clusters[hello5000].base.kind != clusterv3.Cluster_EDS || len(x.Endpoints) != 1 || len(good.Clusters[hello5000].Endpoints) != 2 {
		t.Errorf("%+v", x)
	}
	if b := lastGood(t, report); b.TypeURL != TypeCluster || b.Name != hello5000 {
		t.Errorf("%+v", b)
	}
	delete(res.Clusters, hello5000)
	if p, report = c.Compile(res); p.Clusters[hello5000] != nil || len(report.Behind) > 0 {
		t.Error("a cluster that is deleted stays")
	}
}

// A cluster whose newest version needs a secret that is missing stays as it was until the secret comes.
func TestClusterWaitsForItsSecret(t *testing.T) {
	there := false
	o := doubles()
	o.Secret = func(name string) error {
		if name == "file-root:/missing.pem" && !there {
			return errors.New("no such file")
		}
		return nil
	}
	c, res := New(o), samples(t)
	c.Compile(res)
	edit(t, res.Clusters, hello5000, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		tls := &corev3.TransportSocket{Name: "tls", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: pack(t, &tlsv3.UpstreamTlsContext{
			CommonTlsContext: &tlsv3.CommonTlsContext{ValidationContextType: &tlsv3.CommonTlsContext_ValidationContextSdsSecretConfig{
				ValidationContextSdsSecretConfig: &tlsv3.SdsSecretConfig{Name: "file-root:/missing.pem"}}}})}}
		m.TransportSocketMatches = append(m.TransportSocketMatches, &clusterv3.Cluster_TransportSocketMatch{Name: "new", TransportSocket: tls})
	})
	p, report := c.CompileChanged(res, Changes{TypeCluster: {hello5000}}), c.Report()
	faultsAreAll(t, c)
	if b := lastGood(t, report); !strings.Contains(b.Reason, "missing.pem") || p.Clusters[hello5000].Refused != nil {
		t.Errorf("%+v", b)
	}
	if !slices.ContainsFunc(c.SecretNames(), func(s Secret) bool { return s.Name == "file-root:/missing.pem" }) {
		t.Error("nobody asks for the secret")
	}
	held := p.Clusters[hello5000]
	if p = c.CompileChanged(res, Changes{}); p.Clusters[hello5000] != held {
		t.Error("it is compiled again though nothing has come")
	}
	there = true
	p, report = c.CompileChanged(res, Changes{}), c.Report()
	faultsAreAll(t, c)
	// The endpoints' part of it is bad in another way: this TLS context takes the place of the one that tells the tunnel where to go.
	if slices.ContainsFunc(report.Behind, func(b Behind) bool { return b.LastGood }) || p.Clusters[hello5000] == held {
		t.Errorf("the secret has come: %+v", report.Behind)
	}
}

// An option of a listener that cannot be honoured could refuse connections: it holds for all that the listener serves, also where another one served
// before. istiod is told.
func TestListenerThatCannotBeHonoured(t *testing.T) {
	typo := &listenerv3.ListenerFilter{Name: "typo", ConfigType: &listenerv3.ListenerFilter_TypedConfig{TypedConfig: typed(t, "example.com.Typo")}}
	for _, name := range []string{"main_internal", "connect_terminate", "connect_originate"} {
		c, res := New(doubles()), samples(t)
		c.Compile(res)
		edit(t, res.Listeners, name, &listenerv3.Listener{}, func(l *listenerv3.Listener) { l.ListenerFilters = append(l.ListenerFilters, typo) })
		p, report := c.Compile(res)
		fresh, _ := New(doubles()).Compile(res)
		if got, want := dump(p), dump(fresh); got != want {
			t.Errorf("%s: a waypoint that starts now gives something else: %s", name, firstDifference(want, got))
		}
		if !slices.ContainsFunc(report.Behind, func(b Behind) bool {
			return b.Name == name && b.News && !b.LastGood && strings.Contains(b.Reason, "typo")
		}) {
			t.Errorf("%s: %+v", name, report.Behind)
		}
	}
}

// The cluster at the end of a tunnel is not asked for by name: when its secret comes, the endpoints behind the tunnel follow.
func TestTunnelWaitsForItsSecret(t *testing.T) {
	there := false
	o := doubles()
	o.Secret = func(name string) error {
		if name == "new-root" && !there {
			return errors.New("it has not come")
		}
		return nil
	}
	c, res := New(o), samples(t)
	c.Compile(res)
	edit(t, res.Clusters, "connect_originate", &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.TransportSocket = &corev3.TransportSocket{Name: "tls", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: pack(t, &tlsv3.UpstreamTlsContext{
			CommonTlsContext: &tlsv3.CommonTlsContext{ValidationContextType: &tlsv3.CommonTlsContext_ValidationContextSdsSecretConfig{
				ValidationContextSdsSecretConfig: &tlsv3.SdsSecretConfig{Name: "new-root"}}}})}}
	})
	trusts := func(p *compiled.Program) []string {
		for _, h := range p.Clusters[hello5000].Endpoints[0].Hops {
			if h.TLS != nil {
				return secretsIn(h.TLS.Context)
			}
		}
		return nil
	}
	p := c.CompileChanged(res, Changes{TypeCluster: {"connect_originate"}})
	if got := trusts(p); slices.Contains(got, "new-root") || len(got) == 0 {
		t.Errorf("before the secret is there, the tunnel needs %v", got)
	}
	there = true
	if p = c.CompileChanged(res, Changes{}); !slices.Equal(trusts(p), []string{"new-root"}) {
		t.Errorf("the secret has come, and the tunnel needs %v", trusts(p))
	}
}

// originate makes a cluster of the samples speak TLS that needs a client certificate.
func originate(t *testing.T, res Resources, certificate string) {
	edit(t, res.Clusters, hello5000, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		inner := pack(t, &tlsv3.UpstreamTlsContext{CommonTlsContext: &tlsv3.CommonTlsContext{
			TlsCertificateSdsSecretConfigs: []*tlsv3.SdsSecretConfig{{Name: certificate}},
			ValidationContextType: &tlsv3.CommonTlsContext_ValidationContext{ValidationContext: &tlsv3.CertificateValidationContext{
				TrustedCa: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: "root"}}}}}})
		m.TransportSocket = &corev3.TransportSocket{Name: "internal_upstream", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: pack(t,
			&internalv3.InternalUpstreamTransport{
				PassthroughMetadata: []*internalv3.InternalUpstreamTransport_MetadataValueSource{{
					Kind: &metadatav3.MetadataKind{Kind: &metadatav3.MetadataKind_Host_{Host: &metadatav3.MetadataKind_Host{}}}, Name: "envoy.filters.listener.original_dst"}},
				TransportSocket: &corev3.TransportSocket{Name: "tls", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: inner}}})}}
	})
}

// asks is what the last hop to the cluster's endpoints asks for by name; nil: it is plain text.
func asks(p *compiled.Program) []string {
	hops := p.Clusters[hello5000].Endpoints[0].Hops
	if t := hops[len(hops)-1].TLS; t != nil {
		return secretsIn(t.Context)
	}
	return nil
}

// What protects the way to endpoints is held back for its secret as long as Envoy would wait for that, and no longer. Where only the certificate changes
// that this proxy shows, the old one does.
func TestTLSWaitsForItsSecretForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := doubles()
		o.Secret = func(name string) error {
			if strings.HasPrefix(name, "missing") {
				return errors.New("it has not come")
			}
			return nil
		}
		c, res := New(o), samples(t)
		c.Compile(res)
		push := func() *compiled.Program {
			p := c.CompileChanged(res, Changes{TypeCluster: {hello5000}})
			return p
		}
		originate(t, res, "missing")
		if got := asks(push()); got != nil {
			t.Errorf("at once: %v", got)
		}
		wait := time.Until(c.Waits())
		time.Sleep(wait / 2)
		originate(t, res, "missing too") // does not begin the wait anew
		push()
		if time.Sleep(wait / 2); !c.Waits().Equal(time.Now()) {
			t.Errorf("the wait ends in %v", time.Until(c.Waits()))
		}
		if p := c.CompileChanged(res, Changes{}); !slices.Equal(asks(p), []string{"missing too"}) || wait != secretWait {
			t.Errorf("after %v: %v", wait, asks(p))
		}
		if !c.Waits().IsZero() {
			t.Error("something still waits")
		}
		originate(t, res, "there")
		push()
		originate(t, res, "missing")
		if got := asks(push()); !slices.Equal(got, []string{"there"}) || !c.Waits().IsZero() {
			t.Errorf("another certificate of ours is missing: %v until %v", got, c.Waits())
		}
	})
}

// A cluster that cannot be honoured stays as it was, but for what protects the way to its endpoints.
func TestTLSIsNotHeldBack(t *testing.T) {
	c, res := New(doubles()), samples(t)
	c.Compile(res)
	originate(t, res, "there")
	edit(t, res.Clusters, hello5000, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.Filters = []*clusterv3.Filter{{Name: "unknown", TypedConfig: typed(t, "example.com.Typo")}}
	})
	p, report := c.Compile(res)
	if lastGood(t, report); !slices.Equal(asks(p), []string{"there"}) || p.Clusters[hello5000].Refused != nil {
		t.Errorf("%v, refused %v", asks(p), p.Clusters[hello5000].Refused)
	}
	edit(t, res.Clusters, hello5000, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
		m.TransportSocket = &corev3.TransportSocket{Name: "odd", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: typed(t, "example.com.Typo")}}
	})
	if p, _ = c.Compile(res); p.Clusters[hello5000].Refused == nil {
		t.Error("nobody knows what the endpoints are to be spoken to with, and yet they are")
	}
}
